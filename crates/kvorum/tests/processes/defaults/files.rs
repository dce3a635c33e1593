//! Imports, exports and folders neither lose nor reveal values by accident.
