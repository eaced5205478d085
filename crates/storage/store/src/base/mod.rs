//! What all layers use: the environment, settings, counters, and the way to declare a part.

pub(crate) mod env;
pub(crate) mod options;
pub(crate) mod statistics;

/// Declares a part of the store: a struct with its own state, and with private handles to the lower parts that it `uses`.
///
/// Its constructor takes those parts and the `given` fields. All other fields start with their defaults.
macro_rules! part {
    (
        $(#[$doc:meta])* $visibility:vis struct $name:ident { $($(#[$field_doc:meta])* $access:vis $field:ident: $state:ty,)* }
        uses { $($handle:ident: $part:ty),+ $(,)? }
        $(given { $($given:ident: $value:ty),+ })?
    ) => {
        $(#[$doc])*
        $visibility struct $name {
            $($handle: std::rc::Rc<$part>,)+
            $($($given: $value,)+)?
            $($(#[$field_doc])* $access $field: $state,)*
        }

        impl $name {
            #[allow(clippy::too_many_arguments)]
            pub(crate) fn new($($handle: &std::rc::Rc<$part>,)+ $($($given: $value),+)?) -> std::rc::Rc<Self> {
                std::rc::Rc::new(Self { $($handle: $handle.clone(),)+ $($($given,)+)? $($field: <$state>::default(),)* })
            }
        }
    };
}
pub(crate) use part;
