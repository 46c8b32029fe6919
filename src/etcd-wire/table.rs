//! The macros and field types with which [`crate::messages`] describes each message once.
//!
//! An entry `PutRequest { 1 key: Bytes, ... }` of the table gives the type `PutRequest` these functions:
//!
//! - `decode` checks the wire type of each known field, and returns a [`View`] with one member for each. Bytes, nested
//!   messages and lists borrow from the input, so nothing is allocated. A nested message is checked when it is decoded.
//! - `write` returns a writer with one method for each field. Default values are left out, as proto3 requires. The
//!   method of a list appends one element.
//! - `schema` lists the fields for the gateway's JSON.

use std::fmt;
use std::marker::PhantomData;

use protocol::Index;

use crate::protobuf::{Encode, Sink, Value, values};

/// An entry of the table.
pub trait Message {
    type View<'a>;

    fn schema() -> &'static Schema;
}

/// The decoded fields of a message.
pub type View<'a, M> = <M as Message>::View<'a>;

pub type Schema = [Field];

pub struct Field {
    pub number: u32,
    /// The name in JSON.
    pub name: &'static str,
    pub kind: Kind,
}

/// The type of a field, as a value.
#[derive(Clone, Copy)]
pub enum Kind {
    Bool,
    /// A 64-bit integer, which JSON shows as a string.
    Int,
    Unsigned,
    /// A 32-bit integer, which JSON shows as a number.
    Short,
    Bytes,
    Text,
    Choice(&'static [&'static str]),
    /// The function lets messages contain each other.
    Nested(fn() -> &'static Schema),
    List(&'static Kind),
}

/// The reason why bytes are not a certain message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed {
    pub message: &'static str,
    /// The field that has the wrong wire type, or `None` if the bytes are not protobuf at all.
    pub field: Option<&'static str>,
}

/// The type of a field.
pub trait Type {
    const KIND: Kind;
    /// The field's member in a [`View`].
    type Decoded<'a>: Copy + fmt::Debug;
    /// The type that the field's writer takes. Only for a list is this not `Self`.
    type Element;

    /// Returns the value that field `number` has until it occurs in `message`.
    fn absent(message: &[u8], number: u32) -> Self::Decoded<'_>;

    /// Takes an occurrence of the field. Returns `None` if it has the wrong wire type.
    fn take<'a>(decoded: Self::Decoded<'a>, value: Value<'a>) -> Option<Self::Decoded<'a>>;
}

/// A value that can be written to a field of type `T`.
pub trait Put<T> {
    fn put(self, number: u32, out: &mut impl Sink);
}

/// An enum of the table. The position of a variant is its number.
pub trait Choices: Copy + fmt::Debug + 'static {
    const ALL: &'static [Self];
    const NAMES: &'static [&'static str];

    fn number(self) -> u64;
}

/// A field with an enum. It is decoded as `None` if its number is unknown.
pub struct Choice<E>(PhantomData<E>);
/// A field with a message. It is decoded as the message's bytes, if it is present.
pub struct Nested<M>(PhantomData<M>);
pub struct List<T>(PhantomData<T>);

/// A decoded list. Its elements are found in the enclosing message on demand.
#[derive(Clone, Copy, Debug)]
pub struct Elements<'a> {
    message: &'a [u8],
    number: u32,
    /// The number of messages or texts.
    pub count: usize,
}

/// A small message that was written to a buffer of its own, to be nested in another.
pub struct Built<M>(pub(crate) Vec<u8>, pub(crate) PhantomData<M>);

/// The start of a nested message of this length, whose bytes the caller writes afterwards.
pub struct Begin(pub usize);

macro_rules! scalars {
    ($($name:ident: $decoded:ty = $absent:expr, $wire:ident($value:ident) => $convert:expr;)*) => {$(
        pub struct $name;

        impl Type for $name {
            const KIND: Kind = Kind::$name;
            type Decoded<'a> = $decoded;
            type Element = Self;

            #[inline]
            fn absent(_: &[u8], _: u32) -> Self::Decoded<'_> {
                $absent
            }

            #[inline]
            fn take<'a>(_: Self::Decoded<'a>, value: Value<'a>) -> Option<Self::Decoded<'a>> {
                let Value::$wire($value) = value else { return None };
                Some($convert)
            }
        }
    )*};
}

scalars! {
    Bool: bool = false, Number(number) => number != 0;
    Int: i64 = 0, Number(number) => number.cast_signed();
    Unsigned: u64 = 0, Number(number) => number;
    Short: u32 = 0, Number(number) => number as u32;
    Bytes: &'a [u8] = &[], Bytes(bytes) => bytes;
    Text: &'a [u8] = &[], Bytes(bytes) => bytes;
}

impl<E: Choices> Type for Choice<E> {
    const KIND: Kind = Kind::Choice(E::NAMES);
    type Decoded<'a> = Option<E>;
    type Element = Self;

    #[inline]
    fn absent(_: &[u8], _: u32) -> Option<E> {
        Some(E::ALL[0])
    }

    #[inline]
    fn take<'a>(_: Self::Decoded<'a>, value: Value<'a>) -> Option<Self::Decoded<'a>> {
        let Value::Number(number) = value else { return None };
        Some(usize::try_from(number).ok().and_then(|position| E::ALL.get(position).copied()))
    }
}

impl<M: Message> Type for Nested<M> {
    const KIND: Kind = Kind::Nested(M::schema);
    type Decoded<'a> = Option<&'a [u8]>;
    type Element = Self;

    #[inline]
    fn absent(_: &[u8], _: u32) -> Option<&[u8]> {
        None
    }

    #[inline]
    fn take<'a>(_: Self::Decoded<'a>, value: Value<'a>) -> Option<Self::Decoded<'a>> {
        value.bytes().map(Some)
    }
}

impl<T: Type> Type for List<T> {
    const KIND: Kind = Kind::List(&T::KIND);
    type Decoded<'a> = Elements<'a>;
    type Element = T;

    #[inline]
    fn absent(message: &[u8], number: u32) -> Elements<'_> {
        Elements { message, number, count: 0 }
    }

    #[inline]
    fn take<'a>(elements: Self::Decoded<'a>, value: Value<'a>) -> Option<Self::Decoded<'a>> {
        let is_packed = matches!((T::KIND, value), (Kind::Choice(_), Value::Bytes(_)));
        let is_valid = is_packed || T::take(T::absent(&[], 0), value).is_some();
        is_valid.then_some(Elements { count: elements.count + 1, ..elements })
    }
}

impl<'a> Elements<'a> {
    /// The elements of a list of messages or texts.
    #[inline]
    pub fn iter(self) -> impl Iterator<Item = &'a [u8]> + Clone {
        values(self.message, self.number).filter_map(Value::bytes).take(self.count)
    }

    /// Whether a list of enums has this variant.
    pub fn contains(self, choice: impl Choices) -> bool {
        values(self.message, self.number).flat_map(Value::numbers).any(|number| number == choice.number())
    }
}

macro_rules! numbers {
    ($($field:ident: $from:ty = |$value:ident| $convert:expr;)*) => {$(
        impl Put<$field> for $from {
            #[inline]
            fn put(self, number: u32, out: &mut impl Sink) {
                let $value = self;
                out.number(number, $convert);
            }
        }
    )*};
}

numbers! {
    Bool: bool = |flag| flag.into();
    Int: i64 = |number| number.cast_unsigned();
    Int: u64 = |number| number;
    Int: Index = |revision| revision.0;
    Unsigned: u64 = |number| number;
    Short: u32 = |number| number.into();
}

impl<B: AsRef<[u8]> + ?Sized> Put<Bytes> for &B {
    #[inline]
    fn put(self, number: u32, out: &mut impl Sink) {
        out.bytes(number, self.as_ref());
    }
}

impl<S: AsRef<str> + ?Sized> Put<Text> for &S {
    fn put(self, number: u32, out: &mut impl Sink) {
        out.bytes(number, self.as_ref().as_bytes());
    }
}

impl<E: Choices> Put<Choice<E>> for E {
    #[inline]
    fn put(self, number: u32, out: &mut impl Sink) {
        out.number(number, self.number());
    }
}

impl<E: Encode> Put<Nested<E::Message>> for &E {
    #[inline]
    fn put(self, number: u32, out: &mut impl Sink) {
        out.message(number, self);
    }
}

impl<M> Put<Nested<M>> for Begin {
    #[inline]
    fn put(self, number: u32, out: &mut impl Sink) {
        out.begin(number, self.0);
    }
}

impl<M> Encode for Built<M> {
    type Message = M;

    fn encode(&self, out: &mut impl Sink) {
        out.raw(&self.0);
    }
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.field {
            Some(field) => write!(f, "the field `{field}` of a {} has the wrong protobuf wire type", self.message),
            None => write!(f, "a {} is not valid protobuf", self.message),
        }
    }
}

/// Defines enums. Each variant is followed by its name in JSON.
macro_rules! choices {
    ($($name:ident { $($variant:ident $json:literal),* $(,)? })*) => {$(
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($variant),*
        }

        impl $crate::table::Choices for $name {
            const ALL: &'static [Self] = &[$(Self::$variant),*];
            const NAMES: &'static [&'static str] = &[$($json),*];

            fn number(self) -> u64 {
                self as u64
            }
        }
    )*};
}

/// Defines messages. A field has its number, its name, its name in JSON if that differs, and its type.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($number:literal $field:ident $($json:literal)?: $type:ty),* $(,)? })*) => {$(
        $(#[$doc])*
        pub struct $name;

        // The block hides the view and the writer, so that all messages can use the same two names.
        #[allow(unused, reason = "a message without fields uses little of this")]
        const _: () = {
            use $crate::table::{Built, Field, Malformed, Message, Put, Schema, Type};
            use $crate::protobuf::{Fields, Sink};

            #[derive(Clone, Copy, Debug)]
            pub struct Decoded<'a> {
                $(pub $field: <$type as Type>::Decoded<'a>,)*
                input: std::marker::PhantomData<&'a [u8]>,
            }

            pub struct Writer<'o, S>(&'o mut S);

            impl Message for $name {
                type View<'a> = Decoded<'a>;

                fn schema() -> &'static Schema {
                    const FIELDS: &Schema = &[$(
                        Field { number: $number, name: [$($json,)? stringify!($field)][0], kind: <$type>::KIND }
                    ),*];
                    FIELDS
                }
            }

            impl $name {
                /// Decodes the message. Unknown fields are skipped, and the last occurrence of a field counts.
                #[inline]
                pub fn decode(bytes: &[u8]) -> Result<Decoded<'_>, Malformed> {
                    let malformed = |field| Malformed { message: stringify!($name), field };
                    let mut view = Decoded { $($field: <$type>::absent(bytes, $number),)* input: Default::default() };
                    let mut fields = Fields(bytes);
                    for (number, value) in &mut fields {
                        match number {
                            $($number => {
                                let taken = <$type>::take(view.$field, value);
                                view.$field = taken.ok_or_else(|| malformed(Some(stringify!($field))))?;
                            })*
                            _ => {}
                        }
                    }
                    fields.0.is_empty().then_some(view).ok_or_else(|| malformed(None))
                }

                /// Returns a writer that appends fields of this message to `out`.
                #[inline]
                pub fn write<S: Sink>(out: &mut S) -> Writer<'_, S> {
                    Writer(out)
                }

                /// Writes the message to a new buffer.
                pub fn build(write: impl FnOnce(Writer<'_, Vec<u8>>) -> Writer<'_, Vec<u8>>) -> Built<$name> {
                    let mut bytes = Vec::new();
                    write(Writer(&mut bytes));
                    Built(bytes, Default::default())
                }
            }

            #[allow(clippy::wrong_self_convention, reason = "the methods have the names of etcd's fields")]
            impl<S: Sink> Writer<'_, S> {$(
                #[inline]
                pub fn $field(self, value: impl Put<<$type as Type>::Element>) -> Self {
                    value.put($number, self.0);
                    self
                }
            )*}
        };
    )*};
}

pub(crate) use {choices, messages};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{Filter, PutRequest, RangeRequest, SortOrder, TxnRequest, WatchCreateRequest};

    #[test]
    fn a_message_is_decoded_as_it_was_written() {
        let Built(bytes, _) = RangeRequest::build(|range| range.key("k").limit(-1_i64).sort_order(SortOrder::Descend));
        let range = RangeRequest::decode(&bytes).expect("it is valid");
        assert_eq!((range.key, range.limit, range.sort_order), (&b"k"[..], -1, Some(SortOrder::Descend)));
        assert_eq!((range.range_end, range.revision, range.keys_only), (&[][..], 0, false));
    }

    #[test]
    fn a_known_field_of_another_wire_type_is_an_error() {
        let wrong_field = |bytes: &[u8]| PutRequest::decode(bytes).expect_err("it is malformed").field;
        assert_eq!(wrong_field(b"\x10\x07"), Some("value"), "a number");
        assert_eq!(wrong_field(b"\x1a\x017"), Some("lease"), "bytes");
        assert_eq!(wrong_field(b"\x1d\x07\0\0\0"), Some("lease"), "a fixed number");
        assert_eq!(wrong_field(b"\x0a\x05key"), None, "the input ends early");
        assert_eq!(TxnRequest::decode(b"\x10\x01").expect_err("a number in a list").field, Some("success"));
    }

    #[test]
    fn unknown_fields_of_any_wire_type_are_skipped() {
        let bytes = b"\x78\x07\x7a\x01x\x7d\0\0\0\0\x79\0\0\0\0\0\0\0\0\x0a\x01k";
        assert_eq!(PutRequest::decode(bytes).expect("it is valid").key, b"k");
    }

    #[test]
    fn a_list_of_enums_may_be_packed() {
        for bytes in [&b"\x28\x01"[..], b"\x2a\x02\x01\x09"] {
            let filters = WatchCreateRequest::decode(bytes).expect("it is valid").filters;
            assert!(filters.contains(Filter::NoDelete) && !filters.contains(Filter::NoPut));
        }
    }
}
