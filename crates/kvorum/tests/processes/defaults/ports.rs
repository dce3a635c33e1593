//! A port serves only those whom its settings admit.
