//! Keeps [`Feature`], the closed predecessor of [`Capability`], and the methods that return it.

use crate::operation::Act;
use crate::{Capability, Operations, Write};

/// Defines [`Feature`] and its conversions.
macro_rules! released_features {
    ($($(#[$attribute:meta])* $name:ident),*) => {
        /// The capabilities of release 0.3.0. Programs may match this type exhaustively, so it never grows.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Feature {
            $(#[doc = concat!("See [`Capability::", stringify!($name), "`].")] $(#[$attribute])* $name,)*
        }

        impl Feature {
            /// All features, from the oldest to the newest.
            pub const ALL: &[Feature] = &[$(Feature::$name),*];
        }
    };
}

released_features!(
    #[default]
    Basic,
    Recache,
    Scripts,
    Settings,
    Trees,
    PagedStrings,
    Standby,
    Swaps,
    Transactions
);

impl Feature {
    /// The newest feature of release 0.3.0. See [`Capability::NEWEST`] for this program's.
    pub const NEWEST: Feature = Feature::Transactions;

    /// Returns the capability of the same name.
    pub const fn capability(self) -> Capability {
        Capability::ALL[self as usize]
    }

    /// See [`Capability::wire_version`].
    pub const fn wire_version(self) -> u8 {
        self.capability().wire_version()
    }

    /// See [`Capability::state_format`].
    pub const fn state_format(self) -> u32 {
        self.capability().state_format()
    }

    /// See [`Capability::catalog_line`].
    pub const fn catalog_line(self) -> Option<&'static str> {
        self.capability().catalog_line()
    }

    /// See [`Capability::marker`].
    pub const fn marker(self) -> Option<u8> {
        self.capability().marker()
    }
}

impl Capability {
    /// Returns the newest feature of release 0.3.0 that this capability implies.
    pub const fn feature(self) -> Feature {
        if (self as usize) < Feature::ALL.len() { Feature::ALL[self as usize] } else { Feature::NEWEST }
    }
}

#[doc(hidden)]
impl Write {
    #[deprecated = "use `capability`"]
    pub fn feature(&self) -> Feature {
        self.capability().feature()
    }
}

#[doc(hidden)]
impl Operations {
    #[deprecated = "use `capability`"]
    pub fn feature(&self) -> Feature {
        self.capability().feature()
    }
}

#[doc(hidden)]
impl Act {
    #[deprecated = "use `capability`"]
    pub fn feature(&self) -> Feature {
        self.capability().feature()
    }
}
