//! A configuration in liblxc's memory that holds no descriptor.
//!
//! liblxc opens `lxc.log.file` whenever it reads that key, and keeps it open as long as the object
//! lives, which would keep the file system busy. It has no function to close the file, but closes it
//! before it tries to open another one. An attempt that fails is not added to the configuration's
//! text. It does replace the value of the item, so the real value is kept here.

use std::ffi::CStr;

use crate::sys::Object;

const LOG_FILE: &CStr = c"lxc.log.file";
/// Cannot be opened for writing.
const NO_FILE: &CStr = c"/";

#[derive(Debug)]
pub(crate) struct Loaded {
    object: Object,
    log_file: Vec<u8>,
}

impl Loaded {
    pub(crate) fn new(object: Object) -> Self {
        let mut loaded = Self {
            object,
            log_file: Vec::new(),
        };
        loaded.close_log();
        loaded
    }

    pub(crate) fn is_defined(&self) -> bool {
        self.object.is_defined()
    }

    pub(crate) fn config_item(&self, key: &CStr) -> Option<Vec<u8>> {
        match key == LOG_FILE {
            true => Some(self.log_file.clone()),
            false => self.object.config_item(key),
        }
    }

    pub(crate) fn set_config_item(&mut self, key: &CStr, value: &CStr) -> bool {
        let accepted = self.object.set_config_item(key, value);
        self.close_log();
        accepted
    }

    pub(crate) fn clear_config_item(&mut self, key: &CStr) -> bool {
        let accepted = self.object.clear_config_item(key);
        self.close_log();
        accepted
    }

    pub(crate) fn load_config(&mut self, file: &CStr) -> bool {
        let accepted = self.object.load_config(file);
        self.close_log();
        accepted
    }

    /// Also needed if the item is empty: clearing it leaves the file open.
    fn close_log(&mut self) {
        let value = self.object.config_item(LOG_FILE).unwrap_or_default();
        if value != NO_FILE.to_bytes() {
            self.log_file = value;
        }
        if self.object.set_config_item(LOG_FILE, NO_FILE) {
            // A liblxc that does not open the file here has added the line. Take it back.
            self.object.clear_config_item(LOG_FILE);
            let value = std::ffi::CString::new(self.log_file.clone()).unwrap_or_default();
            self.object.set_config_item(LOG_FILE, &value);
        }
    }
}
