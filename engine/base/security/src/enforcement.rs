//! Decides who must log in and whether ACLs apply, for all protocols.
//!
//! The decision is a pure function of the broker's settings and of what the cluster stores
//! ([`AccessSetup`]). `docs/security.md` describes the same rules for operators.
//!
//! **Invariant:** if any Kafka listener requires authentication, so do the native and HTTP ports.
//! **Invariant:** adding a user, an ACL, an issuer or an authorizer never removes a restriction.

/// The `security` setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The other settings and the stored users and ACLs decide.
    #[default]
    Auto,
    /// ACLs are ignored, and only a listener's own protocol can require a login.
    Open,
    /// ACLs apply, and only a listener's own protocol can require a login.
    Optional,
    /// ACLs apply, and all clients must log in.
    Required,
}

/// The broker's Kafka listeners, by the clients that they admit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Listeners {
    /// The default port, which serves TLS and plaintext with and without SASL, or no port.
    #[default]
    Adaptive,
    /// The default port with `ssl.client.auth=required`.
    AdaptiveWithCertificates,
    /// Named listeners that all serve anonymous clients.
    Anonymous,
    /// Named listeners of which some, but not all, require authentication.
    Mixed,
    /// Named listeners that all require authentication.
    Authenticated,
}

/// The settings and stored data that determine access to a broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccessSetup {
    /// The `security` setting.
    pub mode: Mode,
    /// The Kafka listeners.
    pub listeners: Listeners,
    /// `authorizer.class.name` is set.
    pub has_authorizer: bool,
    /// A token issuer is configured.
    pub has_issuer: bool,
    /// A JAAS configuration lists users.
    pub has_jaas_users: bool,
    /// Clients can authenticate with a certificate.
    pub has_client_ca: bool,
    /// `bootstrap.user.file` is set.
    pub has_bootstrap_user: bool,
    /// `super.users` is set.
    pub has_super_users: bool,
    /// The cluster stores a user.
    pub has_users: bool,
    /// The cluster stores an ACL.
    pub has_acls: bool,
}

/// The restrictions that a broker enforces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Enforcement {
    /// Whether clients must log in on the default Kafka port, the native port and the HTTP port.
    pub requires_logins: bool,
    /// Whether ACLs apply. Otherwise every admitted client has full access.
    pub enforces_acls: bool,
    /// Whether native and HTTP clients on the broker's machine have full access without a login.
    pub trusts_local_callers: bool,
}

/// What happens to a new user, so that the cluster still has an administrator afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewUserPolicy {
    /// The user gets no permissions.
    Ordinary,
    /// The user gets ACLs that allow everything.
    GetsAllPermissions,
    /// The user must be listed in `super.users`.
    MustBeSuperUser,
}

/// The reason why the last user must not be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastUserReason {
    /// A restriction would end with the user.
    KeepsClusterClosed,
    /// No client could log in afterwards.
    IsOnlyLogin,
}

impl Listeners {
    /// Returns whether the broker has named listeners instead of the default port.
    #[must_use]
    pub const fn are_named(self) -> bool {
        matches!(self, Self::Anonymous | Self::Mixed | Self::Authenticated)
    }
}

impl AccessSetup {
    /// Returns the restrictions that follow from this setup.
    #[must_use]
    pub fn enforcement(self) -> Enforcement {
        let listener_requires_login =
            matches!(self.listeners, Listeners::Mixed | Listeners::Authenticated);
        match self.mode {
            Mode::Auto => self.automatic_enforcement(),
            Mode::Open => Enforcement {
                requires_logins: listener_requires_login,
                enforces_acls: false,
                trusts_local_callers: self.listeners != Listeners::Authenticated,
            },
            Mode::Optional => Enforcement {
                requires_logins: listener_requires_login
                    || self.listeners == Listeners::AdaptiveWithCertificates,
                enforces_acls: true,
                trusts_local_callers: false,
            },
            Mode::Required => Enforcement {
                requires_logins: true,
                enforces_acls: true,
                trusts_local_callers: false,
            },
        }
    }

    /// Returns whether ACLs may be created. Named listeners need an authorizer, as in Kafka. The
    /// default port and `security=open` also accept ACLs that take effect later.
    #[must_use]
    pub fn accepts_acls(self) -> bool {
        !self.listeners.are_named() || self.mode == Mode::Open || self.enforcement().enforces_acls
    }

    /// Returns whether deleting all ACLs would give every admitted client full access.
    #[must_use]
    pub fn needs_an_acl(self) -> bool {
        self.is_stricter_than(Self {
            has_acls: false,
            ..self
        })
    }

    /// Returns whether changing to `next` would end the login requirement of the default port
    /// although the mode stays `auto`.
    #[must_use]
    pub fn is_opened_by(self, next: Self) -> bool {
        self.mode == Mode::Auto
            && next.mode == Mode::Auto
            && !self.listeners.are_named()
            && self.enforcement().requires_logins
            && !next.enforcement().requires_logins
    }

    /// Returns how the next user that is created is treated.
    #[must_use]
    pub fn new_user(self) -> NewUserPolicy {
        let is_special = !self.has_users
            && !self.listeners.are_named()
            && matches!(self.mode, Mode::Auto | Mode::Required);
        match (is_special, self.has_super_users) {
            (true, false) => NewUserPolicy::GetsAllPermissions,
            (true, true) if !self.has_other_logins() => NewUserPolicy::MustBeSuperUser,
            (true, true) | (false, _) => NewUserPolicy::Ordinary,
        }
    }

    /// Returns why the cluster must keep a user, or `None` if all users may be deleted.
    #[must_use]
    pub fn last_user(self) -> Option<LastUserReason> {
        let (with_users, without_users) = (self.with_users(true), self.with_users(false));
        let admits_anonymous = matches!(self.listeners, Listeners::Anonymous | Listeners::Mixed);
        let is_reachable = admits_anonymous || self.has_other_logins();
        if with_users.is_stricter_than(without_users) {
            Some(LastUserReason::KeepsClusterClosed)
        } else if without_users.enforcement().requires_logins && !is_reachable {
            Some(LastUserReason::IsOnlyLogin)
        } else {
            None
        }
    }

    /// Returns whether a client can authenticate without a user that the cluster stores.
    #[must_use]
    pub const fn has_other_logins(self) -> bool {
        self.has_issuer || self.has_jaas_users || self.has_client_ca
    }

    fn automatic_enforcement(self) -> Enforcement {
        let has_anonymous_listener = matches!(
            self.listeners,
            Listeners::Adaptive | Listeners::Anonymous | Listeners::Mixed
        );
        let requires_logins = !matches!(self.listeners, Listeners::Adaptive | Listeners::Anonymous)
            || self.has_users
            || self.has_bootstrap_user
            || self.has_issuer
            || self.has_jaas_users
            // Earlier releases required a login with an authorizer, and these clients have one.
            || self.listeners == Listeners::Adaptive && self.has_authorizer && self.has_client_ca;
        let wants_acls = match self.listeners.are_named() {
            // A super user needs no ACLs, so a cluster that it closed may store none.
            true => self.has_acls || self.has_users && self.has_super_users,
            false => {
                let has_administrator =
                    self.has_users || self.has_bootstrap_user || self.has_super_users;
                requires_logins && (has_administrator || self.has_acls)
            }
        };
        Enforcement {
            requires_logins,
            enforces_acls: self.has_authorizer || wants_acls,
            // With an authorizer, the exemption would be a way around the ACLs of `ANONYMOUS`.
            trusts_local_callers: has_anonymous_listener && !self.has_authorizer,
        }
    }

    const fn with_users(self, has_users: bool) -> Self {
        Self { has_users, ..self }
    }

    /// Returns whether this setup has a restriction that `other` lacks.
    fn is_stricter_than(self, other: Self) -> bool {
        let (current, other) = (self.enforcement(), other.enforcement());
        current.requires_logins && !other.requires_logins
            || current.enforces_acls && !other.enforces_acls
            || !current.trusts_local_callers && other.trusts_local_callers
    }
}
