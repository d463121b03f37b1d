package ldap

import (
	"context"
	"sync"
	"time"

	wire "github.com/go-ldap/ldap/v3"

	"github.com/ushercluster/usher/agent/auth/account"
)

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

// refusal returns the directory's refusal for as long as the password must not be sent again.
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
