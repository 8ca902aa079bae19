//! Safe wrappers for the functions of `libgssapi_krb5` that SASL needs. The signatures are those of RFC 2744 and of
//! MIT's `gssapi_ext.h`.
#![expect(unsafe_code, reason = "it calls a C library")]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr::{null, null_mut};
use std::sync::LazyLock;

use libloading::Library;

use crate::KerberosError;

const LIBRARY: &str = "libgssapi_krb5.so.2";

const CONTINUE_NEEDED: u32 = 1;
const DUPLICATE_TOKEN: u32 = 2;
/// The bits of a major status that indicate an error.
const ERRORS: u32 = 0xffff_0000;
/// `KRB5KRB_AP_ERR_REPEAT`.
const REPLAY: u32 = (-1_765_328_350_i32).cast_unsigned();
/// `KRB5_RC_MALLOC` to `KRB5_RC_IO_UNKNOWN`: the replay cache has failed.
const REPLAY_CACHE_ERRORS: std::ops::RangeInclusive<u32> =
    (-1_765_328_226_i32).cast_unsigned()..=(-1_765_328_210_i32).cast_unsigned();
/// The minor statuses that are errors of the operating system.
const SYSTEM_ERRORS: std::ops::Range<u32> = 1..256;
/// `GSS_C_MUTUAL_FLAG`, `GSS_C_SEQUENCE_FLAG` and `GSS_C_INTEG_FLAG`, which RFC 4752 asks for.
const CLIENT_FLAGS: u32 = 2 | 8 | 32;

/// The Kerberos 5 mechanism.
const KERBEROS: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
/// The name type `name/instance@REALM`.
pub(crate) const PRINCIPAL_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
/// The name type `service@host`.
pub(crate) const SERVICE_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04";

type Handle = *mut c_void;

#[repr(C)]
struct Buffer {
    length: usize,
    value: *const u8,
}

impl Buffer {
    const EMPTY: Self = Self { length: 0, value: null() };

    fn of(bytes: &[u8]) -> Self {
        Self { length: bytes.len(), value: bytes.as_ptr() }
    }
}

#[repr(C)]
struct Oid {
    length: u32,
    elements: *const u8,
}

impl Oid {
    fn of(bytes: &'static [u8]) -> Self {
        Self { length: u32::try_from(bytes.len()).unwrap_or(0), elements: bytes.as_ptr() }
    }
}

#[repr(C)]
struct OidSet {
    count: usize,
    elements: *const Oid,
}

#[repr(C)]
struct Store {
    count: u32,
    elements: *const [*const c_char; 2],
}

macro_rules! functions {
    ($($name:ident($($argument:ty),*) -> $result:ty;)+) => {
        struct Functions {
            $($name: unsafe extern "C" fn($($argument),*) -> $result,)+
            /// Keeps the functions valid.
            _library: Library,
        }

        impl Functions {
            fn load() -> Result<Self, libloading::Error> {
                // SAFETY: the library's initializers have no preconditions, and each symbol has the declared signature.
                unsafe {
                    let library = Library::new(LIBRARY)?;
                    Ok(Self { $($name: *library.get(stringify!($name).as_bytes())?,)+ _library: library })
                }
            }
        }
    };
}

functions! {
    gss_import_name(*mut u32, *const Buffer, *const Oid, *mut Handle) -> u32;
    gss_display_name(*mut u32, Handle, *mut Buffer, *mut Handle) -> u32;
    gss_release_name(*mut u32, *mut Handle) -> u32;
    gss_acquire_cred_from(*mut u32, Handle, u32, *const OidSet, c_int, *const Store, *mut Handle, *mut Handle, *mut u32) -> u32;
    gss_release_cred(*mut u32, *mut Handle) -> u32;
    gss_accept_sec_context(
        *mut u32, *mut Handle, Handle, *const Buffer, Handle, *mut Handle, *mut Handle, *mut Buffer, *mut u32, *mut u32, *mut Handle
    ) -> u32;
    gss_init_sec_context(
        *mut u32, Handle, *mut Handle, Handle, *const Oid, u32, u32, Handle, *const Buffer, *mut Handle, *mut Buffer, *mut u32,
        *mut u32
    ) -> u32;
    gss_delete_sec_context(*mut u32, *mut Handle, *mut Buffer) -> u32;
    gss_wrap(*mut u32, Handle, c_int, u32, *const Buffer, *mut c_int, *mut Buffer) -> u32;
    gss_unwrap(*mut u32, Handle, *const Buffer, *mut Buffer, *mut c_int, *mut u32) -> u32;
    gss_release_buffer(*mut u32, *mut Buffer) -> u32;
    gss_display_status(*mut u32, u32, c_int, *const Oid, *mut u32, *mut Buffer) -> u32;
    krb5_init_context(*mut Handle) -> i32;
    krb5_get_default_realm(Handle, *mut *mut c_char) -> i32;
    krb5_free_default_realm(Handle, *mut c_char) -> ();
    krb5_free_context(Handle) -> ();
}

fn functions() -> Result<&'static Functions, KerberosError> {
    static LOADED: LazyLock<Result<Functions, KerberosError>> = LazyLock::new(|| {
        Functions::load().map_err(|error| {
            let cause = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
            KerberosError::new(format!(
                "cannot load {LIBRARY} ({cause}); install MIT Kerberos: the package libgssapi-krb5-2 on Debian and \
                 Ubuntu, or krb5-libs on Red Hat and Alpine"
            ))
        })
    });
    LOADED.as_ref().map_err(Clone::clone)
}

impl Functions {
    /// Copies and releases a buffer that the library has filled.
    fn take(&self, mut buffer: Buffer) -> Vec<u8> {
        if buffer.value.is_null() {
            return Vec::new();
        }
        // SAFETY: the library has allocated `length` bytes, which are not used after their release.
        unsafe {
            let bytes = std::slice::from_raw_parts(buffer.value, buffer.length).to_vec();
            (self.gss_release_buffer)(&mut 0, &raw mut buffer);
            bytes
        }
    }

    /// Runs a call that gets the place for its minor status. Returns whether the exchange continues.
    fn call(&self, operation: &str, call: impl FnOnce(*mut u32) -> u32) -> Result<bool, KerberosError> {
        let mut minor = 0;
        let major = call(&raw mut minor);
        if major & (ERRORS | DUPLICATE_TOKEN) == 0 {
            return Ok(major & CONTINUE_NEEDED != 0);
        }
        let text = |status: u32, kind: c_int| {
            let mut text = Buffer::EMPTY;
            // SAFETY: all pointers refer to live values, and null selects the default mechanism.
            unsafe { (self.gss_display_status)(&mut 0, status, kind, null(), &mut 0, &raw mut text) };
            String::from_utf8_lossy(&self.take(text)).into_owned()
        };
        let cause =
            Some(text(minor, 2)).filter(|cause| !["", "Success", "Unknown error"].contains(&cause.as_str()));
        Err(KerberosError {
            message: format!("cannot {operation}: {}", cause.unwrap_or_else(|| text(major, 1))),
            is_temporary: major & DUPLICATE_TOKEN != 0
                || minor == REPLAY
                || REPLAY_CACHE_ERRORS.contains(&minor)
                || SYSTEM_ERRORS.contains(&minor),
        })
    }
}

/// Defines the owner of one of the library's objects.
macro_rules! owner {
    ($(#[$doc:meta])* $name:ident, $release:ident $(, $extra:expr)?) => {
        $(#[$doc])*
        pub(crate) struct $name(Handle, &'static Functions);

        // SAFETY: the library lets any thread use an object, as long as only one does at a time.
        unsafe impl Send for $name {}

        impl Drop for $name {
            fn drop(&mut self) {
                if !self.0.is_null() {
                    // SAFETY: the handle is valid, and is not used again.
                    unsafe { (self.1.$release)(&mut 0, &raw mut self.0 $(, $extra)?) };
                }
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(stringify!($name))
            }
        }
    };
}

owner!(
    /// A principal or a service.
    Name,
    gss_release_name
);
owner!(
    /// Keys or tickets.
    Credentials,
    gss_release_cred
);
owner!(
    /// The state of one exchange.
    Context,
    gss_delete_sec_context,
    null_mut()
);

impl Name {
    pub(crate) fn import(text: &str, kind: &'static [u8]) -> Result<Self, KerberosError> {
        let gss = functions()?;
        let (mut name, buffer, kind) = (Self(null_mut(), gss), Buffer::of(text.as_bytes()), Oid::of(kind));
        // SAFETY: all pointers refer to live values, which the library copies.
        let import = |minor| unsafe {
            (gss.gss_import_name)(minor, &raw const buffer, &raw const kind, &raw mut name.0)
        };
        gss.call("parse the Kerberos name", import)?;
        Ok(name)
    }

    fn display(&self) -> Result<String, KerberosError> {
        let (gss, mut text) = (self.1, Buffer::EMPTY);
        // SAFETY: the name is valid, and its type is optional.
        let display = |minor| unsafe { (gss.gss_display_name)(minor, self.0, &raw mut text, null_mut()) };
        gss.call("read the client's name", display)?;
        String::from_utf8(gss.take(text))
            .map_err(|_| KerberosError::new("the client's name is not valid UTF-8"))
    }
}

/// What credentials are for.
#[derive(Clone, Copy)]
pub(crate) enum Usage {
    Initiate = 1,
    Accept = 2,
}

impl Credentials {
    /// Acquires the credentials of a principal, or the default ones. `store` names the keytab and the caches.
    pub(crate) fn acquire(
        principal: Option<&str>,
        usage: Usage,
        store: &[(&CStr, &str)],
    ) -> Result<Self, KerberosError> {
        let gss = functions()?;
        let name = principal.map(|principal| Name::import(principal, PRINCIPAL_NAME)).transpose()?;
        let values: Result<Vec<CString>, _> = store.iter().map(|(_, value)| CString::new(*value)).collect();
        let values = values.map_err(|_| KerberosError::new("a path contains a null character"))?;
        let pairs: Vec<_> =
            store.iter().zip(&values).map(|((key, _), value)| [key.as_ptr(), value.as_ptr()]).collect();
        let store = Store { count: u32::try_from(pairs.len()).unwrap_or(0), elements: pairs.as_ptr() };
        let store = if pairs.is_empty() { null() } else { &raw const store };
        let mechanism = Oid::of(KERBEROS);
        let mechanisms = OidSet { count: 1, elements: &raw const mechanism };
        let (mut credentials, handle) =
            (Self(null_mut(), gss), name.as_ref().map_or(null_mut(), |name| name.0));
        // SAFETY: all pointers refer to values that outlive the call, or are null where that is allowed.
        let acquire = |minor| unsafe {
            let (wanted, output) = (&raw const mechanisms, &raw mut credentials.0);
            (gss.gss_acquire_cred_from)(
                minor,
                handle,
                u32::MAX,
                wanted,
                usage as c_int,
                store,
                output,
                null_mut(),
                null_mut(),
            )
        };
        gss.call("obtain Kerberos credentials", acquire)?;
        Ok(credentials)
    }
}

impl Context {
    pub(crate) fn new() -> Result<Self, KerberosError> {
        Ok(Self(null_mut(), functions()?))
    }

    /// Processes a client's token. Returns the token for the client, and its name once it is authenticated.
    pub(crate) fn accept(
        &mut self,
        own: &Credentials,
        token: &[u8],
    ) -> Result<(Vec<u8>, Option<String>), KerberosError> {
        let gss = self.1;
        let (input, mut output, mut client) = (Buffer::of(token), Buffer::EMPTY, Name(null_mut(), gss));
        // SAFETY: the handles are valid or null, the buffers outlive the call, and the omitted results are optional.
        let continues = gss.call("accept the ticket", |minor| unsafe {
            (gss.gss_accept_sec_context)(
                minor,
                &raw mut self.0,
                own.0,
                &raw const input,
                null_mut(),
                &raw mut client.0,
                null_mut(),
                &raw mut output,
                null_mut(),
                null_mut(),
                null_mut(),
            )
        });
        let output = gss.take(output);
        Ok((output, if continues? { None } else { Some(client.display()?) }))
    }

    /// Processes the server's token, which is empty at first. Returns the token for the server, and whether the exchange
    /// continues.
    pub(crate) fn initiate(
        &mut self,
        own: &Credentials,
        service: &Name,
        token: &[u8],
    ) -> Result<(Vec<u8>, bool), KerberosError> {
        let gss = self.1;
        let (input, mut output, mechanism) = (Buffer::of(token), Buffer::EMPTY, Oid::of(KERBEROS));
        // SAFETY: the handles are valid or null, the buffers outlive the call, and the omitted results are optional.
        let continues = gss.call("authenticate with Kerberos", |minor| unsafe {
            (gss.gss_init_sec_context)(
                minor,
                own.0,
                &raw mut self.0,
                service.0,
                &raw const mechanism,
                CLIENT_FLAGS,
                0,
                null_mut(),
                &raw const input,
                null_mut(),
                &raw mut output,
                null_mut(),
                null_mut(),
            )
        });
        let output = gss.take(output);
        Ok((output, continues?))
    }

    /// Signs a message.
    pub(crate) fn wrap(&mut self, message: &[u8]) -> Result<Vec<u8>, KerberosError> {
        let (gss, input, mut output) = (self.1, Buffer::of(message), Buffer::EMPTY);
        // SAFETY: the library checks the context, and the buffers outlive the call.
        let wrap = |minor| unsafe {
            (gss.gss_wrap)(minor, self.0, 0, 0, &raw const input, null_mut(), &raw mut output)
        };
        let result = gss.call("sign the security layer", wrap);
        let output = gss.take(output);
        result.map(|_| output)
    }

    /// Verifies a signed message, and returns its content.
    pub(crate) fn unwrap(&mut self, token: &[u8]) -> Result<Vec<u8>, KerberosError> {
        let (gss, input, mut output) = (self.1, Buffer::of(token), Buffer::EMPTY);
        // SAFETY: the library checks the context, and the buffers outlive the call.
        let unwrap = |minor| unsafe {
            (gss.gss_unwrap)(minor, self.0, &raw const input, &raw mut output, null_mut(), null_mut())
        };
        let result = gss.call("verify the security layer", unwrap);
        let output = gss.take(output);
        result.map(|_| output)
    }
}

/// The default realm of `krb5.conf`, if it has one.
pub fn default_realm() -> Result<Option<String>, KerberosError> {
    let gss = functions()?;
    let (mut context, mut realm) = (null_mut(), null_mut());
    // SAFETY: the context and the string are used only after their calls have succeeded, and are released once.
    unsafe {
        if (gss.krb5_init_context)(&raw mut context) != 0 {
            return Err(KerberosError::new(
                "cannot read krb5.conf; correct its syntax, and save it as UTF-8 without a byte order mark",
            ));
        }
        let found = ((gss.krb5_get_default_realm)(context, &raw mut realm) == 0).then(|| {
            let text = CStr::from_ptr(realm).to_string_lossy().into_owned();
            (gss.krb5_free_default_realm)(context, realm);
            text
        });
        (gss.krb5_free_context)(context);
        Ok(found)
    }
}
