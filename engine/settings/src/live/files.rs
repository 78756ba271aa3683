//! Reads the files again from which a running server has its passwords, users and certificates.
//!
//! Invariant: after an error, what was read before stays in effect.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cache::config::Config;
use tls::LoadError;

use super::{LiveSettings, REQUIREPASS_IGNORED};
use crate::environment::{EnvironmentSecret, text_of_file};
use crate::text_file::{self, ReadFile};
use crate::{Change, SettingsError, password_file, users};

impl LiveSettings {
    /// Rereads `requirepass-file` if the password came from it. Connected clients stay authenticated. Returns whether
    /// the password changed, and appends any warnings about the file to `warnings`.
    ///
    /// # Errors
    /// The file contains no valid password. The current password is kept.
    pub fn reread_password(&self, read_file: ReadFile<'_>, warnings: &mut Vec<String>) -> Result<bool, SettingsError> {
        let _changing = self.begin_change();
        let Some(path) = self.state().settings.requirepass_file.clone() else { return Ok(false) };
        let password = password_file::read("requirepass-file", &path, read_file, warnings)
            .map_err(|invalid| SettingsError::new("requirepass-file", invalid))?;
        if password == self.state().settings.requirepass {
            return Ok(false);
        }
        let mut state = self.state_mut();
        self.shared.acl.set_requirepass(password.accepted());
        warnings.extend(self.shared.acl.ignores_requirepass().then(|| REQUIREPASS_IGNORED.to_owned()));
        state.settings.requirepass = password.clone();
        state.requested.requirepass = password;
        drop(state);
        self.shared.revision.fetch_add(1, Ordering::Release);
        self.environment.notify();
        Ok(true)
    }

    /// Like `reread_password`, for `cluster-password-file`.
    pub fn reread_cluster_password(&self, warnings: &mut Vec<String>) -> Result<bool, String> {
        let Some(path) = self.settings().cluster_password_file.clone() else { return Ok(false) };
        let password = password_file::read("cluster-password-file", &path, &text_file::read_file, warnings)
            .map_err(|invalid| invalid.reason)?;
        self.shared.acl.set_cluster_passwords(password.accepted());
        Ok(std::mem::replace(&mut self.state_mut().cluster_password, password.clone()) != password)
    }

    /// Rereads `aclfile`, and returns whether the users have changed.
    pub fn reread_users(&self) -> Result<bool, String> {
        let settings = self.settings().clone();
        let Some(path) = &settings.aclfile else { return Ok(false) };
        let users = users::read_acl_file(path, &settings, &text_file::read_file).map_err(|error| error.to_string())?;
        let before = Arc::clone(&self.state().file_users);
        let has_changed = self.shared.acl.follow_file(&before, &users).map_err(|why| format!("aclfile: {why}"))?;
        self.state_mut().file_users = Arc::new(users);
        Ok(has_changed)
    }

    /// The files of variables such as `PINION_MASTERAUTH_FILE`.
    pub fn variable_files(&self) -> Vec<PathBuf> {
        self.state().secrets.0.iter().filter_map(|secret| Some(secret.file.clone()?.1)).collect()
    }

    /// Rereads those files, unless something else has overridden them. Returns whether a setting has changed.
    pub fn reread_variables(&self) -> Result<bool, String> {
        let (mut secrets, mut changes) = (self.state().secrets.clone(), Vec::new());
        for EnvironmentSecret { setting, text, file, .. } in &mut secrets.0 {
            let is_in_effect = (setting.show)(&self.settings()) == *text;
            let Some((variable, path)) = file.as_ref().filter(|_| is_in_effect) else { continue };
            let now = text_of_file(variable, path, &text_file::read_file).map_err(|error| error.to_string())?;
            if now == *text {
                continue;
            }
            if !matches!(setting.change, Change::AnyTime) {
                return Err(format!("{variable} is read only at startup; restart, or use bucket-credentials-file"));
            }
            *text = now;
            changes.push((setting.name, text.as_str()));
        }
        if changes.is_empty() {
            return Ok(false);
        }
        self.clone().set(&changes)?;
        self.state_mut().secrets = secrets;
        Ok(true)
    }

    /// Rereads the TLS files for new connections. Returns false if nothing uses TLS.
    ///
    /// # Errors
    /// A file cannot be used. The current configuration is kept.
    pub fn reload_tls(&self) -> Result<bool, LoadError> {
        let _changing = self.begin_change();
        let settings = self.settings().clone();
        let Some(config) = settings.load_tls()? else { return Ok(false) };
        self.tls().replace(Some(config));
        Ok(true)
    }

    /// The settings whose changed files cannot be used.
    pub fn failed_reloads(&self) -> Vec<String> {
        self.state().failed_reloads.clone()
    }

    /// Sets the result of `failed_reloads`.
    pub fn set_failed_reloads(&self, settings: Vec<String>) {
        self.state_mut().failed_reloads = settings;
    }
}
