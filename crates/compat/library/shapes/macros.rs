//! The kinds of fact in `released.rs`. Most start with generic parameters in brackets, and may end with a `where` clause.

#![allow(dead_code)] // nothing here runs

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::pin::Pin;

use tonic::client::GrpcService;
use tonic::codegen::{Body, Bytes, StdError};

/// A function with the released signature can pass its arguments to today's, and return the result.
macro_rules! function {
    ([$($generics:tt)*] [async] $path:expr, ($($name:ident: $input:ty),*) -> $($rest:tt)*) => {
        const _: () = { async fn check<$($generics)*>($($name: $input),*) -> $($rest)* { $path($($name),*).await } };
    };
    ([$($generics:tt)*] [$($qualifier:tt)?] $path:expr, ($($name:ident: $input:ty),*) -> $($rest:tt)*) => {
        const _: () = { $($qualifier)? fn check<$($generics)*>($($name: $input),*) -> $($rest)* { $path($($name),*) } };
    };
}

/// A constant has this type.
macro_rules! constant {
    ([$($generics:tt)*] $path:expr, $type:ty $(where $($clause:tt)*)?) => {
        const _: () = { fn check<$($generics)*>() $(where $($clause)*)? {
            let value = const { $path };
            let _: *const $type = &raw const value;
        } };
    };
}

/// A static has this type.
macro_rules! global {
    ([] $path:expr, $type:ty) => {
        const _: *const $type = &raw const $path;
    };
}

/// A struct has at least these fields.
macro_rules! fields {
    ([$($generics:tt)*] $type:ty { $($name:tt: $field:ty),* } $($clause:tt)*) => {
        const _: () = { fn check<$($generics)*>(mut value: $type) $($clause)* {
            $(let _: *mut $field = &raw mut value.$name;)*
        } };
    };
}

/// A struct has exactly these fields, so a program can construct it and match it without `..`.
macro_rules! structure {
    ([$($generics:tt)*] $type:ident $(<$($argument:tt),*>)? { $($name:tt: $field:ty),* } $($clause:tt)*) => {
        const _: () = { fn check<$($generics)*>() $($clause)* {
            let value: $type<$($($argument),*)?> = $type { $($name: any()),* };
            $(let _: *const $field = &raw const value.$name;)*
        } };
    };
}

/// An enum has exactly these variants, or with `[_]` at least these.
macro_rules! enumeration {
    (
        [$($generics:tt)*] $name:ident: $type:ty {
            $($variant:ident $(($($part:ty),*))? $({ $($key:ident: $field:ty),* })? $(= $number:literal)?),*
        } $([$others:pat])? $(where $($clause:tt)*)?
    ) => {
        const _: () = { fn check<$($generics)*>(value: $type) $(where $($clause)*)? {
            $(let _: $type = $name::$variant $(($(any::<$part>()),*))? $({ $($key: any::<$field>()),* })?;)*
            $($(const _: () = assert!($name::$variant as i128 == $number);)?)*
            match value { $($name::$variant { .. } => {})* $($others => {})? }
        } };
    };
}

/// The variants can be imported from this path, which a type alias does not allow.
macro_rules! variants {
    ($($segment:ident)::*) => {
        const _: () = { use $($segment)::*::*; };
    };
}

/// Two types are one.
macro_rules! same {
    ([$($generics:tt)*] $first:ty = $second:ty $(where $($clause:tt)*)?) => {
        const _: () = { fn check<$($generics)*>(value: *mut *mut $first) $(where $($clause)*)? {
            let _: *mut *mut $second = value;
        } };
    };
}

/// A type can be written: as a trait object, or without the parameters that have defaults.
macro_rules! exists {
    ([$($generics:tt)*] $type:ty $(where $($clause:tt)*)?) => {
        const _: () = { fn check<$($generics)*>(_: &$type) $(where $($clause)*)? {} };
    };
}

/// A type implements these traits.
macro_rules! implements {
    // Clippy compiles `gemel-message` without its conversions to and from text, so only `cargo check` checks these three.
    ($generics:tt String: $bounds:tt) => {
        #[cfg(not(clippy))]
        implements!($generics std::string::String: $bounds);
    };
    ($generics:tt str: $bounds:tt) => {
        #[cfg(not(clippy))]
        implements!($generics std::primitive::str: $bounds);
    };
    ($generics:tt MessageMessage: $bounds:tt) => {
        #[cfg(not(clippy))]
        implements!($generics gemel_message::Message: $bounds);
    };
    ([$($generics:tt)*] $type:ty: [$($bounds:tt)*] $($clause:tt)*) => {
        const _: () = {
            fn check<$($generics)*>(value: *const $type) -> *const (impl ?Sized + $($bounds)*) $($clause)* { value }
        };
    };
}

/// A trait requires only these items and supertraits. `This` is another implementer, which lends its associated types.
macro_rules! implementable {
    ([$($generics:tt)*] $trait:path { $($items:tt)* } $($clause:tt)*) => {
        const _: () = {
            struct Implementer<'any, This>(&'any (), *const This);
            impl<'any, $($generics)*> $trait for Implementer<'any, This> $($clause)* { $($items)* }
        };
    };
}

/// A value of any type.
pub fn any<T>() -> T {
    unreachable!("the check is never run")
}

/// All auto traits.
pub trait AllAuto: RefUnwindSafe + Send + Sync + Unpin + UnwindSafe {}

impl<T: ?Sized + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe> AllAuto for T {}

/// What a gRPC client requires of its connection.
pub trait Transport:
    GrpcService<
        tonic::body::Body,
        ResponseBody: Body<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
    >
{
}

/// The result of a gRPC call.
pub type RpcResult<T> = Result<tonic::Response<T>, tonic::Status>;

/// What a method of a gRPC service returns.
pub type RpcFuture<'a, T> = Pin<Box<dyn Future<Output = RpcResult<T>> + Send + 'a>>;
