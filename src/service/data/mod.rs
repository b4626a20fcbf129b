//! What the host does with the rows of a service that has a description.
//!
//! `catalog` lists the indexes that the host keeps, and `indexes` maintains them. `reads`, `writes` and `import` serve
//! administrators, and `conversions` asks the component for what the description cannot say.

pub(super) mod catalog;
pub(super) mod conversions;
pub(super) mod import;
pub(super) mod indexes;
pub(super) mod reads;
pub(super) mod writes;
