//! The variables and the connection string of Azure.

use object_store::azure::AzureConfigKey;

use super::Settings;
use crate::http::Endpoint;
use crate::location::Provider;
use crate::variables::Variables;

const CONNECTION: &str = "AZURE_STORAGE_CONNECTION_STRING";
const ACCOUNT: &str = "AZURE_STORAGE_ACCOUNT_NAME";
const SUFFIX: &str = "AZURE_STORAGE_ENDPOINT_SUFFIX";
/// The fields of the connection string, with the variable for each.
const FIELDS: [(&str, &str); 5] = [
    ("AccountName", ACCOUNT),
    ("AccountKey", "AZURE_STORAGE_ACCOUNT_KEY"),
    ("SharedAccessSignature", "AZURE_STORAGE_SAS_TOKEN"),
    ("BlobEndpoint", "AZURE_STORAGE_ENDPOINT"),
    ("EndpointSuffix", SUFFIX),
];
/// Each of these variables selects credentials by itself.
const CREDENTIALS: [&str; 10] = [
    "AZURE_CREDENTIAL_TYPE",
    "AZURE_SKIP_SIGNATURE",
    "AZURE_STORAGE_ACCESS_KEY",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "AZURE_STORAGE_MASTER_KEY",
    "AZURE_STORAGE_SAS_KEY",
    "AZURE_STORAGE_SAS_TOKEN",
    "AZURE_STORAGE_TOKEN",
    "AZURE_STORAGE_USE_EMULATOR",
    "AZURE_USE_AZURE_CLI",
];
/// An application needs one variable of each of these lists.
const APPLICATION: [&[&str]; 3] = [
    &["AZURE_CLIENT_SECRET", "AZURE_STORAGE_CLIENT_SECRET", "AZURE_FEDERATED_TOKEN_FILE"],
    &["AZURE_CLIENT_ID", "AZURE_STORAGE_CLIENT_ID"],
    &["AZURE_TENANT_ID", "AZURE_STORAGE_TENANT_ID", "AZURE_AUTHORITY_ID", "AZURE_STORAGE_AUTHORITY_ID"],
];

pub(super) fn resolve(settings: &mut Settings) -> Result<(), String> {
    apply_connection_string(&mut settings.variables)?;
    let has = |names: &&[&'static str]| settings.variables.first(names).is_some();
    let (has_application, lacks_endpoint) =
        (APPLICATION.iter().all(has), !has(&Provider::Azure.endpoint_variables()));
    let lacks_credentials = !has_application && !has(&CREDENTIALS.as_slice());
    if !has_application {
        let explanation = "has no effect without AZURE_CLIENT_ID and AZURE_TENANT_ID; set them too";
        settings.reject(lacks_credentials, APPLICATION[0], explanation);
    }
    settings.reject(
        lacks_credentials,
        &["AZURE_CLIENT_CERTIFICATE_PATH", "AZURE_USERNAME"],
        "is not supported; use AZURE_CLIENT_SECRET, AZURE_FEDERATED_TOKEN_FILE or a managed identity",
    );
    // Applications often set these to the account's usual address.
    for name in ["AZURE_STORAGE_ACCOUNT_URL", "AZURE_STORAGE_BLOB_ENDPOINT"] {
        let is_other = settings.variables.get(name).is_some_and(|url| !url.contains(".core.windows.net"));
        settings.reject(lacks_endpoint && is_other, &[name], "is not supported; use AZURE_STORAGE_ENDPOINT");
    }
    let remedy = "is not supported; remove it, and give the container a default encryption scope";
    settings.reject(true, &["AZURE_STORAGE_ENCRYPTION_SCOPE"], remedy);
    if settings.variables.is_true("AZURE_STORAGE_USE_EMULATOR") {
        let explanation = "has no effect with AZURE_STORAGE_USE_EMULATOR; remove one of them";
        settings.reject(false, Provider::Azure.endpoint_variables(), explanation);
    }
    settings.clean_files(&["AZURE_FEDERATED_TOKEN_FILE"]);
    settings
        .warn_of_unknown::<AzureConfigKey>(Provider::Azure, &[CONNECTION, SUFFIX, "AZURE_SUBSCRIPTION_ID"]);
    Ok(())
}

fn apply_connection_string(variables: &mut Variables) -> Result<(), String> {
    let connection = variables.get(CONNECTION).unwrap_or_default().trim_matches(['"', '\'']).to_owned();
    let field = |name: &str| {
        let mut fields = connection.split(';').filter_map(|field| field.split_once('='));
        fields.find(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    };
    for (name, variable) in FIELDS {
        variables.set_default(variable, field(name).unwrap_or_default());
    }
    let is_emulated = field("UseDevelopmentStorage").is_some_and(|value| value.eq_ignore_ascii_case("true"));
    if variables.first(Provider::Azure.endpoint_variables()).is_some() {
        return Ok(());
    }
    // A variable that names an account overrides the connection string.
    if is_emulated
        && variables.get(ACCOUNT) == field("AccountName")
        && !variables.is_true("AZURE_STORAGE_USE_EMULATOR")
    {
        if field("DevelopmentStorageProxyUri").is_some() {
            return Err(format!(
                "DevelopmentStorageProxyUri in {CONNECTION} is not supported; use BlobEndpoint"
            ));
        }
        variables.set("AZURE_STORAGE_USE_EMULATOR", "true");
    }
    // The public cloud is always reached with TLS.
    let suffix = variables.get(SUFFIX).filter(|suffix| !suffix.eq_ignore_ascii_case("core.windows.net"));
    if let (Some(account), Some(suffix)) = (variables.get(ACCOUNT), suffix) {
        let url =
            format!("{}://{account}.blob.{suffix}", field("DefaultEndpointsProtocol").unwrap_or("https"));
        variables.set("AZURE_STORAGE_ENDPOINT", &url);
        Endpoint::find(Provider::Azure, variables).map_err(|_| {
            format!("DefaultEndpointsProtocol, AccountName and EndpointSuffix do not form a URL; correct {CONNECTION}")
        })?;
    }
    Ok(())
}
