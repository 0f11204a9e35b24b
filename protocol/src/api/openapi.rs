//! Collects the OpenAPI description of one operation from its Rust types.

/// The description of one operation, while it is collected.
#[derive(Default)]
pub struct Description {}

impl Description {
    /// Adds a parameter of the path.
    pub fn path<T>(&mut self, _name: &str) {}

    /// Adds the fields of a struct as parameters of the query string.
    pub fn query<T>(&mut self) {}

    /// Sets the type of the body.
    pub fn body<T>(&mut self) {}

    /// Adds a JSON response.
    pub fn json<T>(&mut self, _status: u16, _meaning: &str) {}
}
