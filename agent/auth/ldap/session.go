package ldap

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	wire "github.com/go-ldap/ldap/v3"

	"github.com/ushercluster/usher/agent/auth/account"
)

// activeDirectory is a capability that every domain controller advertises (MS-ADTS 3.1.1.3.4.3).
const activeDirectory = "1.2.840.113556.1.4.800"

// session is one connection to an LDAP server.
type session struct {
	d       *Directory
	raw     *limited
	conn    *wire.Conn
	stop    func() bool // detaches the connection from its context
	secured string      // describes the encryption, for the trace
	trace   func(format string, args ...any)

	active bool   // the server is Active Directory
	realm  string // that of the server's own domain, if it has one
	root   string // the server's naming context
	base   string // base DN for user searches
	config string // Active Directory's configuration partition
}

func (s *session) close() {
	s.stop()
	_ = s.raw.Close() // Close the raw connection first, because the library's Close has no timeout.
	_ = s.conn.Close()
}

// begin detects the kind of directory and its base DN. The session must be bound as the service account.
func (s *session) begin() error {
	if s.d.cfg.BindName != "" {
		s.trace("it accepts the service account %s", s.d.cfg.BindName)
	}
	about, err := s.conn.Search(wire.NewSearchRequest("", wire.ScopeBaseObject, wire.NeverDerefAliases, 1, 5, false, "(objectClass=*)",
		[]string{"defaultNamingContext", "namingContexts", "supportedCapabilities", "configurationNamingContext"}, nil))
	// Give up if the server has failed. Otherwise Active Directory would be mistaken for a server that hides its root entry.
	if isServerFailure(err) {
		return err
	}
	s.base = s.d.cfg.Base
	if err == nil && len(about.Entries) == 1 {
		e := about.Entries[0]
		s.active = slices.Contains(e.GetEqualFoldAttributeValues("supportedCapabilities"), activeDirectory)
		s.config = e.GetEqualFoldAttributeValue("configurationNamingContext")
		s.realm = realmOf(e.GetEqualFoldAttributeValue("defaultNamingContext"))
		contexts := slices.DeleteFunc(e.GetEqualFoldAttributeValues("namingContexts"), func(dn string) bool {
			return !strings.Contains(dn, "=") || strings.HasPrefix(strings.ToLower(dn), "cn=")
		})
		if s.root = e.GetEqualFoldAttributeValue("defaultNamingContext"); s.root == "" && len(contexts) == 1 {
			s.root = contexts[0]
		}
	}
	if s.base == "" {
		s.base = s.root
	}
	// Groups are searched below root, so it must cover at least the users' base.
	if s.root == "" || !contains(s.root, s.base) {
		s.root = s.base
	}
	if s.base == "" {
		return errors.New("the directory has no default base DN: specify one, such as dc=corp,dc=example")
	}
	kind := "a directory"
	if s.active {
		kind = "Active Directory"
	}
	s.trace("it is %s, with users below %s", kind, s.base)
	return nil
}

// isServerFailure reports whether a request failed because of the server or the network, and not because of what it asked for.
func isServerFailure(err error) bool {
	var ldapErr *wire.Error
	return err != nil && (!errors.As(err, &ldapErr) ||
		wire.IsErrorAnyOf(err, wire.ErrorNetwork, wire.LDAPResultBusy, wire.LDAPResultUnavailable, wire.LDAPResultTimeLimitExceeded))
}

// contains reports whether dn equals root or lies below it.
func contains(root, dn string) bool {
	a, err := wire.ParseDN(root)
	b, bad := wire.ParseDN(dn)
	return err == nil && bad == nil && (a.EqualFold(b) || a.AncestorOfFold(b))
}

func (s *session) bindService() error {
	if s.d.cfg.BindName == "" {
		return s.conn.UnauthenticatedBind("")
	}
	return s.conn.Bind(s.d.cfg.BindName, s.d.cfg.BindPassword)
}

// subcode matches the code with which Active Directory explains a failed bind.
var subcode = regexp.MustCompile(`data ([0-9a-fA-F]+)`)

// checkPassword binds as a user, and then as the service account again.
func (s *session) checkPassword(dn, password string) error {
	if password == "" { // Reject an empty password here, because the directory would accept it as an anonymous bind (RFC 4513 5.1.2).
		return account.Fail(account.Wrong, "the password is empty")
	}
	r, err := s.conn.SimpleBind(wire.NewSimpleBindRequest(dn, password, []wire.Control{wire.NewControlBeheraPasswordPolicy()}))
	kind, why := refusal(r, err)
	if why != "" {
		return account.Fail(kind, "%.256q: %s", dn, why)
	}
	if err := s.bindService(); err != nil {
		return account.Fail(account.Unreachable, "cannot bind as the service account again after checking the password: %s", explain(err))
	}
	return nil
}

// refusal explains why a user's bind was rejected. The text is "" if the bind succeeded.
func refusal(r *wire.SimpleBindResult, err error) (account.Kind, string) {
	if r != nil {
		for _, c := range r.Controls {
			if p, ok := c.(*wire.ControlBeheraPasswordPolicy); ok {
				// The password policy's codes are 0 for an expired password, 1 for a locked account and 2 for a password that was reset.
				// An expired password may still be accepted for a few grace sign-ins.
				switch {
				case p.Error == 1:
					return account.Locked, "the account is locked"
				case p.Error == 2, p.Error == 0 && err != nil:
					return account.OldPassword, "the password has to be changed"
				}
			}
		}
	}
	var ldapErr *wire.Error
	switch {
	case err == nil:
		return 0, ""
	case !errors.As(err, &ldapErr):
		return account.Unreachable, explain(err)
	}
	switch ldapErr.ResultCode {
	case wire.LDAPResultInvalidCredentials:
		if code := subcode.FindStringSubmatch(ldapErr.Error()); code != nil {
			return activeRefusal(code[1])
		}
		return account.Wrong, "the password is wrong"
	case wire.LDAPResultInappropriateAuthentication, wire.LDAPResultNoSuchObject:
		return account.Wrong, "the account has no password"
	case wire.LDAPResultConstraintViolation:
		return account.Locked, "the account is locked: " + explain(err)
	case wire.LDAPResultUnwillingToPerform:
		return account.Disabled, "the account may not be used: " + explain(err)
	}
	return account.Unreachable, explain(err)
}

// activeRefusal translates a Windows error code (winerror.h).
func activeRefusal(code string) (account.Kind, string) {
	switch code {
	case "530":
		return account.Locked, "the account may not be used at this time"
	case "531":
		return account.Disabled, "the account may not be used from this machine"
	case "532":
		return account.OldPassword, "the password has expired"
	case "533":
		return account.Disabled, "the account is disabled"
	case "701":
		return account.Disabled, "the account has expired"
	case "773":
		return account.OldPassword, "the password has to be changed"
	case "775":
		return account.Locked, "the account is locked"
	}
	return account.Wrong, "the password is wrong"
}

// explain describes an error for operators. The result contains nothing that was sent to the server.
func explain(err error) string {
	var unknown x509.UnknownAuthorityError
	var ldapErr *wire.Error
	text := err.Error()
	switch {
	case errors.As(err, &unknown), strings.Contains(text, "unknown authority"): // StartTLS returns only the error's text.
		return "its certificate is signed by an authority that this machine does not trust: specify the directory's CA"
	case errors.Is(err, context.DeadlineExceeded), strings.Contains(text, "i/o timeout"):
		return "it did not respond in time"
	case strings.Contains(text, "response channel closed"), strings.Contains(text, "connection closed"):
		return "it has closed the connection"
	case errors.As(err, &ldapErr) && ldapErr.ResultCode == wire.LDAPResultReferral:
		return "it returned a referral, which usher does not follow: specify the server that holds the users, or another base DN"
	case errors.As(err, &ldapErr) && ldapErr.ResultCode == wire.LDAPResultStrongAuthRequired:
		return "it requires TLS"
	}
	return fmt.Sprintf("%.512s", text)
}

// A refused password of the service account is retried only in the first minutes of each hour (UTC). Each node retries on its own,
// so a pause per node would not do: the nodes' attempts would interleave, and the directory would never reset its counter.
const (
	retryEvery = time.Hour
	retryFor   = 5 * time.Minute

	// acceptedFor is how long binds may run concurrently after the directory has accepted the password.
	acceptedFor = time.Second
)

// serviceAccount keeps a wrong password from locking the service account.
type serviceAccount struct {
	turns []chan struct{} // one lock per server, so that a server that hangs does not block the others

	mu      sync.Mutex
	at      time.Time // when the directory last accepted or refused the password
	refused error     // nil if it accepted the password
}

// refusal returns the error with which the directory last refused the service account's password. It returns nil if there is no such
// error, or if it is time to try the password again.
func (a *serviceAccount) refusal(now time.Time) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if now.Sub(a.at).Abs() >= account.LockoutWindow && now.Sub(now.Truncate(retryEvery)) < retryFor {
		return nil
	}
	return a.refused
}

func (a *serviceAccount) justAccepted(now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.refused == nil && now.Sub(a.at).Abs() < acceptedFor
}

func (a *serviceAccount) note(now time.Time, refused error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.at, a.refused = now, refused
}

// firstBind binds a new session as the service account. Sessions take turns unless the password is known to work, because a rush of
// sign-ins would otherwise send a wrong password many times before the first refusal arrives.
func (s *session) firstBind(ctx context.Context, server int, timeout time.Duration) error {
	a, cfg := &s.d.service, &s.d.cfg
	if !a.justAccepted(cfg.Now()) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		select {
		case a.turns[server] <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		release := sync.OnceFunc(func() { <-a.turns[server] })
		defer release()
		if err := a.refusal(cfg.Now()); err != nil {
			return err
		}
		if a.justAccepted(cfg.Now()) {
			release()
		}
	}
	err := s.bindService()
	switch {
	case err == nil:
		a.note(cfg.Now(), nil)
	case wire.IsErrorWithCode(err, wire.LDAPResultInvalidCredentials):
		a.note(cfg.Now(), account.Fail(account.Unreachable,
			"the directory rejects the name or password of the service account %.256q: %s; correct it with usher provider set, or "+
				"wait for the hourly retry",
			cfg.BindName, explain(err)))
	}
	return err
}
