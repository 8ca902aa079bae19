use super::*;
use crate::fake_registry::FakeRegistry;
use crate::route::{Route, RouteMatch};

fn version(subject: &str, id: i32) -> Value {
    json!({ "subject": subject, "version": 1, "id": id, "schema": "\"long\"" })
}

/// A registry in which `orders-value` and `salaries-value` refer to `money-value`.
fn fake(subjects: &[&str]) -> Arc<FakeRegistry> {
    let routes = [
        ("/subjects", json!(subjects)),
        ("/subjects/orders-value/versions", json!([1])),
        ("/subjects/orders-value/versions/latest", version("orders-value", 2)),
        ("/subjects/salaries-value/versions", json!([1])),
        ("/subjects/salaries-value/versions/latest", version("salaries-value", 3)),
        ("/subjects/money-value/versions/latest", version("money-value", 1)),
        ("/subjects/money-value/versions/1/referencedby", json!([2, 3])),
        ("/schemas/ids/2", version("orders-value", 2)),
        ("/schemas/ids/3", version("salaries-value", 3)),
        ("/schemas/ids/2/versions", json!([{ "subject": "orders-value", "version": 1 }])),
        ("/schemas/ids/3/versions", json!([{ "subject": "salaries-value", "version": 1 }])),
        ("/config/orders-value", json!({ LEVEL: "FULL", "normalize": true })),
        ("/config/money-value?defaultToGlobal=true", json!({ LEVEL: "BACKWARD" })),
        ("/mode/orders-value?defaultToGlobal=true", json!({ "mode": "READWRITE" })),
    ];
    FakeRegistry::new(routes, None)
}

fn get(fake: &Arc<FakeRegistry>, is_restricted: bool, target: &str) -> (u16, Value) {
    let catalog = Catalog {
        registry: Registry::new(Arc::<FakeRegistry>::clone(fake)),
        url: Some("http://registry:8081".to_owned()),
        topics: ["orders".into(), "money".into()].into(),
        is_restricted,
        deadline: Deadline::after(PAGE_TIMEOUT),
    };
    let (path, query) = target.split_once('?').unwrap();
    let found = RouteMatch::find("GET", format!("/api/v1/schemas/{path}").trim_end_matches('/')).unwrap();
    let Route::Schemas(page) = found.route else { panic!("{path} is no schema page") };
    let response = catalog.respond(page, &Query::parse(query));
    (response.status, serde_json::from_slice(&response.body).unwrap())
}

fn column(page: &Value, name: &str) -> Value {
    page["subjects"].as_array().unwrap().iter().map(|row| row[name].clone()).collect()
}

#[test]
fn list_of_ten_thousand_subjects_reads_only_one_page() {
    let names: Vec<String> = (0..10_000).map(|number| format!("s{number:04}")).collect();
    let fake = fake(&names.iter().map(String::as_str).collect::<Vec<_>>());
    let (_, page) = get(&fake, false, "?find=S99&skip=50");
    assert_eq!([&page["count"], &page["found_count"]], [10_000, 100]);
    assert_eq!(page["subjects"][0]["subject"], "s9950");
    assert_eq!(page["subjects"][0]["problem"], "Not found (error 40401)");
    assert_eq!(fake.requests.lock().len(), 1 + list::ROWS_MAX);
}

#[test]
fn own_and_inherited_settings_are_distinguished() {
    let fake = fake(&["orders-value", "money-value", "salaries-value"]);
    let (_, page) = get(&fake, false, "?");
    assert_eq!(column(&page, "id"), json!([1, 2, 3]));
    assert_eq!(column(&page, "compatibility"), json!(["BACKWARD", "FULL", "BACKWARD"]));
    assert_eq!(column(&page, "has_own_compatibility"), json!([false, true, false]));
    let expected = json!({
        "has_registry": true, "subject": "orders-value", "versions": [1], "topic": "orders", "compatibility": "FULL",
        "has_own_compatibility": true, "mode": "READWRITE", "has_own_mode": false, "config": r#"{"normalize":true}"#,
    });
    assert_eq!(get(&fake, false, "subject?subject=orders-value"), (200, expected));
}

#[test]
fn topic_has_the_subjects_that_are_named_after_it() {
    let fake =
        fake(&[":.eu:orders-key", "orders-com.acme.Order", "orders-eu-value", "orders", "orders-value"]);
    let (_, page) = get(&fake, false, "?topic=orders");
    assert_eq!(column(&page, "subject"), json!([":.eu:orders-key", "orders-com.acme.Order", "orders-value"]));
}

#[test]
fn restricted_user_sees_only_the_subjects_of_describable_topics() {
    let fake = fake(&["orders-value", "salaries-value", ":.eu:orders-value", "orders"]);
    let (_, page) = get(&fake, true, "?");
    assert_eq!((column(&page, "subject"), &page["count"]), (json!(["orders-value"]), &json!(1)));
    assert_eq!(page["url"], Value::Null);
    for target in
        ["subject?subject=salaries-value", "version?subject=salaries-value", "id?id=3&subject=orders-value"]
    {
        assert_eq!((get(&fake, true, target).0, get(&fake, false, target).0), (403, 200), "{target}");
    }
    assert_eq!(get(&fake, true, "id?id=2").0, 200);
    let referrers =
        |is_restricted| get(&fake, is_restricted, "version?subject=money-value").1["referenced_by"].take();
    assert_eq!(referrers(true), json!([{ "subject": "orders-value", "version": 1 }]));
    assert_eq!(referrers(false)[1]["subject"], "salaries-value");
}

#[test]
fn failures_have_their_status_and_a_missing_registry_is_no_failure() {
    let fake = fake(&[]);
    for (target, status) in [
        ("subject?subject=none", 404),
        ("subject?", 400),
        ("version?subject=a&version=0", 400),
        ("id?id=../config", 400),
        ("?skip=-1", 400),
    ] {
        assert_eq!(get(&fake, false, target).0, status, "{target}");
    }
    let failing = |error| get(&FakeRegistry::new([], Some(error)), false, "?");
    assert_eq!(failing(RegistryError::Missing), (200, json!({ "has_registry": false })));
    assert_eq!(failing(RegistryError::Unavailable("it is down".to_owned())).0, 503);
}
