//! Conversions between the released types and the product's. [`convert`] works in both directions, and through containers and
//! channels.

pub(crate) mod channels;
mod texts;

use std::collections::BTreeMap;

pub(crate) use texts::message_of;

/// Converts a value to its counterpart, or returns it if both sides use the same type.
pub(crate) fn convert<A: Convert<B, How>, B, How>(value: A) -> B {
    value.convert()
}

/// A type whose counterpart is another type, `B`.
pub(crate) trait Adapt<B> {
    fn adapt(self) -> B;
}

/// [`Adapt`], or no change. `How` is inferred, and only keeps the two implementations apart.
pub(crate) trait Convert<B, How> {
    fn convert(self) -> B;
}

pub(crate) enum Same {}
pub(crate) enum Adapted {}

impl<A> Convert<A, Same> for A {
    fn convert(self) -> A {
        self
    }
}

impl<A: Adapt<B>, B> Convert<B, Adapted> for A {
    fn convert(self) -> B {
        self.adapt()
    }
}

/// Implements [`Adapt`] in one direction.
macro_rules! adapt {
    (|$value:ident: $From:ty| -> $To:ty $body:block) => {
        impl $crate::convert::Adapt<$To> for $From {
            fn adapt(self) -> $To {
                let $value = self;
                $body
            }
        }
    };
}

/// Implements [`Adapt`] in both directions, for two types with the same fields or variants.
macro_rules! counterparts {
    ($kind:ident $Released:ty = $Product:ty, $members:tt) => {
        $crate::convert::counterparts!(@$kind $Released => $Product, $members);
        $crate::convert::counterparts!(@$kind $Product => $Released, $members);
    };
    // The product's has further fields.
    (struct $Released:ty = $Product:ty, $members:tt, ..) => {
        $crate::convert::counterparts!(@struct $Released => $Product, $members, Default::default());
        $crate::convert::counterparts!(@struct $Product => $Released, $members);
    };
    // The same, if only these fields have defaults.
    (struct $Released:ty = $Product:ty, $members:tt, + $added:tt) => {
        $crate::convert::counterparts!(@struct $Released => $Product, $members + $added);
        $crate::convert::counterparts!(@struct $Product => $Released, $members);
    };
    (@struct $From:ty => $To:ty, { $($field:ident),* $(,)? } $(+ { $($added:ident),* })? $(, $rest:expr)?) => {
        $crate::convert::adapt!(|value: $From| -> $To {
            type To = $To;
            To { $($field: $crate::convert::convert(value.$field),)* $($($added: Default::default(),)*)? $(..$rest)? }
        });
    };
    (@enum $From:ty => $To:ty, { $($Variant:ident $(($($item:ident),*))? $({ $($field:ident),* })?),* $(,)? }) => {
        $crate::convert::adapt!(|value: $From| -> $To {
            type To = $To;
            match value {
                $(Self::$Variant $(($($item),*))? $({ $($field),* })? => To::$Variant
                    $(($($crate::convert::convert($item)),*))?
                    $({ $($field: $crate::convert::convert($field)),* })?,)*
            }
        });
    };
}

/// Implements [`Adapt`] for a newtype around a product's type, or around an `Rc` or `Arc` of it.
macro_rules! wraps {
    ($Released:ident, shared $Pointer:ident<$Product:ty>) => {
        $crate::convert::adapt!(|value: $Product| -> $Released { $Released($Pointer::new(value)) });
        $crate::convert::adapt!(|value: $Pointer<$Product>| -> $Pointer<$Released> {
            $Pointer::new($Released(value))
        });
        $crate::convert::adapt!(|value: $Pointer<$Released>| -> $Pointer<$Product> { value.0.clone() });
    };
    ($Released:ident, $Product:ty) => {
        $crate::convert::adapt!(|value: $Product| -> $Released { $Released(value) });
        $crate::convert::adapt!(|value: $Released| -> $Product { value.0 });
    };
}

/// Gives a released type the stored form of the product's, which its method `product` returns.
macro_rules! stored_as {
    ($Released:ty, $Product:ty) => {
        impl serde::Serialize for $Released {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serde::Serialize::serialize(&self.product(), serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $Released {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                <$Product as serde::Deserialize>::deserialize(deserializer).map($crate::convert::convert)
            }
        }
    };
}

/// Declares methods that call those of the same name on what the method `$inner` returns.
macro_rules! forward {
    ($inner:ident: $(fn $name:ident(&self $(, $arg:ident: $Arg:ty)*) -> $Out:ty;)*) => {
        $(pub fn $name(&self $(, $arg: $Arg)*) -> $Out {
            self.$inner().$name($($arg),*)
        })*
    };
}

pub(crate) use {adapt, counterparts, forward, stored_as, wraps};

impl<A: Adapt<B>, B> Adapt<Option<B>> for Option<A> {
    fn adapt(self) -> Option<B> {
        self.map(A::adapt)
    }
}

impl<A: Adapt<B>, B> Adapt<Vec<B>> for Vec<A> {
    fn adapt(self) -> Vec<B> {
        self.into_iter().map(A::adapt).collect()
    }
}

impl<K, A: Adapt<B>, B> Adapt<(K, B)> for (K, A) {
    fn adapt(self) -> (K, B) {
        (self.0, self.1.adapt())
    }
}

impl<K: Ord, A: Adapt<B>, B> Adapt<BTreeMap<K, B>> for BTreeMap<K, A> {
    fn adapt(self) -> BTreeMap<K, B> {
        self.into_iter().map(|(key, value)| (key, value.adapt())).collect()
    }
}

/// Only the error changes. Use `map(convert)` for the value.
impl<T, A: Adapt<B>, B> Adapt<Result<T, B>> for Result<T, A> {
    fn adapt(self) -> Result<T, B> {
        self.map_err(A::adapt)
    }
}
