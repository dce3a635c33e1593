//! Credentials and values reach only those who may have them.
