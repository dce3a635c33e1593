//! A command that notices a slip writes nothing, and names the way to mean it.
