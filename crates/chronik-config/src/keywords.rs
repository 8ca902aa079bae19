//! The types of the settings whose value is one of several keywords.

use crate::{Invalid, Value, ValueType};

macro_rules! keyword_enums {
    ($($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal,)+ })+) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)+
        }

        impl Value for $name {
            const TYPE: ValueType = ValueType::OneOf(&[$($word),+]);
            fn parse(text: &str) -> Result<Self, Invalid> {
                $(if text.eq_ignore_ascii_case($word) { return Ok(Self::$variant); })+
                Err(None)
            }
        }

        impl $name {
            /// The keyword of this value.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $word,)+ }
            }
        }
    )+};
}

keyword_enums! {
    /// Whether nodes and clients must authenticate.
    SecurityMode {
        /// Authentication is required.
        Enforced = "enforced",
        /// Authentication is optional, while nodes and clients are migrated.
        Transition = "transition",
        /// Authentication is disabled.
        Off = "off",
    }
    /// The format of certificates and keys.
    StoreType {
        /// PEM text.
        Pem = "PEM",
        /// A Java key store.
        Jks = "JKS",
        /// PKCS #12.
        Pkcs12 = "PKCS12",
        /// A Java key store with stronger key protection.
        Jceks = "JCEKS",
    }
    /// The format of log lines.
    LogFormat {
        /// In Kafka's layout.
        Text = "text",
        /// One JSON object per line.
        Json = "json",
    }
    /// The access level of the console.
    ConsoleAccess {
        /// The console is disabled.
        Off = "off",
        /// Everything but records.
        Metadata = "metadata",
        /// Everything.
        Read = "read",
        /// Everything is shown, and changes are allowed through the link printed at startup.
        Write = "write",
    }
    /// The users who may log in to the console with a password.
    PasswordLogin {
        /// All users who have one.
        All = "all",
        /// Only the built-in administrator.
        Admin = "admin",
    }
    /// The source of record timestamps.
    TimestampType {
        /// The producer's.
        CreateTime = "CreateTime",
        /// The broker's.
        LogAppendTime = "LogAppendTime",
    }
    /// How batches are stored.
    CompressionType {
        /// As the producer compressed them.
        Producer = "producer",
        /// Without compression.
        Uncompressed = "uncompressed",
        /// With gzip.
        Gzip = "gzip",
        /// With snappy.
        Snappy = "snappy",
        /// With lz4.
        Lz4 = "lz4",
        /// With zstd.
        Zstd = "zstd",
    }
    /// How file regions are sent.
    FileSend {
        /// Like `Sendfile` for large regions, and like `Copy` for small ones.
        Auto = "auto",
        /// Handed to the kernel by `sendfile` if they are committed and cached, and the connection has no TLS.
        Sendfile = "always",
        /// Read into memory, then written together with the adjacent parts.
        Copy = "never",
    }
    /// Whether clients must present certificates (`ssl.client.auth`).
    ClientAuth {
        /// No certificate is requested.
        None = "none",
        /// A certificate is optional.
        Requested = "requested",
        /// A certificate is required.
        Required = "required",
    }
    /// The conversions that a group with members may undergo. Empty groups always convert.
    MigrationPolicy {
        /// Both.
        Bidirectional = "bidirectional",
        /// From a classic group to a consumer group.
        Upgrade = "upgrade",
        /// From a consumer group to a classic group.
        Downgrade = "downgrade",
        /// Neither.
        Disabled = "disabled",
    }
}
