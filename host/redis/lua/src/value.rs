//! The values of Lua: small, copied freely. Texts, tables and functions live in the [`Heap`](crate::Heap) and
//! are numbers here.

/// A table's number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TableId(pub(crate) u32);

/// A value. It is good as long as the heap that it came from reaches it.
#[derive(Debug, Clone, Copy, Default)]
pub enum Value {
    /// `nil`.
    #[default]
    Nil,
    /// `true` or `false`.
    Bool(bool),
    /// Any number.
    Number(f64),
    /// A text of any bytes.
    Text(Text),
    /// A table.
    Table(TableId),
    /// A function that was written in Lua.
    Function(FunctionId),
    /// A function of the libraries, or of the host.
    Native(NativeId),
    /// A coroutine.
    Thread(ThreadId),
    /// A value that stands for "none" where `nil` cannot, such as `cjson.null`.
    Null,
    /// A variable that functions share. No program sees it.
    #[doc(hidden)]
    Cell(CellId),
}

/// A text's number. Equal texts have the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Text {
    pub(crate) id: u32,
    /// Decides its position in tables.
    pub(crate) hash: u32,
}

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub struct $name(pub(crate) u32);
    )*};
}
ids! {
    /// A function's number.
    FunctionId
    /// A native function's number.
    NativeId
    /// A coroutine's number.
    ThreadId
    /// A shared variable's number.
    CellId
}

impl PartialEq for Value {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Nil, Self::Nil) | (Self::Null, Self::Null) => true,
            (Self::Bool(a), Self::Bool(b)) => a == b,
            (Self::Number(a), Self::Number(b)) => a == b,
            (Self::Text(a), Self::Text(b)) => a == b,
            (Self::Table(a), Self::Table(b)) => a == b,
            (Self::Function(a), Self::Function(b)) => a == b,
            (Self::Native(a), Self::Native(b)) => a == b,
            (Self::Thread(a), Self::Thread(b)) => a == b,
            _ => false,
        }
    }
}

impl Value {
    /// Everything but `nil` and `false`.
    #[inline]
    pub const fn is_true(self) -> bool {
        !matches!(self, Self::Nil | Self::Bool(false))
    }

    /// Is it `nil`?
    #[inline]
    pub const fn is_nil(self) -> bool {
        matches!(self, Self::Nil)
    }

    pub(crate) const fn is_function(self) -> bool {
        matches!(self, Self::Function(_) | Self::Native(_))
    }

    /// Its type, as `type` says it.
    pub const fn type_name(self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Bool(_) => "boolean",
            Self::Number(_) => "number",
            Self::Text(_) => "string",
            Self::Table(_) => "table",
            Self::Function(_) | Self::Native(_) => "function",
            Self::Thread(_) => "thread",
            Self::Null | Self::Cell(_) => "userdata",
        }
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Self {
        Self::Number(number)
    }
}

impl From<bool> for Value {
    fn from(is: bool) -> Self {
        Self::Bool(is)
    }
}
