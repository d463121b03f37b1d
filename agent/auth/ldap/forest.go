package ldap

import (
	"context"
	"fmt"
	"slices"
	"strings"

	wire "github.com/go-ldap/ldap/v3"

	"github.com/ushercluster/usher/agent/auth/account"
)

// This file handles two things that Active Directory does not guarantee: that the service account may read who is disabled, and that a
// name belongs to one user.

// maxAccounts limits the searches in this file.
const maxAccounts = 20

func withheldError(e *wire.Entry) error {
	return fmt.Errorf("%w of %.256q, so disabled users stay signed in: grant it that permission, "+
		"for example through the group Pre-Windows 2000 Compatible Access", account.ErrWithheld, e.DN)
}

// checkControl returns an error if the directory withholds whether an account is disabled. A global catalog always lacks accountExpires,
// so that attribute shows nothing.
func (s *session) checkControl(e *wire.Entry) error {
	if !s.active || e.GetEqualFoldAttributeValue("userAccountControl") != "" {
		return nil
	}
	return withheldError(e)
}

// checkSample applies checkControl to some accounts that may sign in. One would not do, because the service account may always read its own.
func (s *session) checkSample() error {
	if !s.active {
		return nil
	}

	found, err := s.accounts("(objectCategory=person)(objectClass=user)")
	if err != nil {
		return err
	}

	withheld := slices.DeleteFunc(found, func(e *wire.Entry) bool { return s.checkControl(e) == nil })
	for _, e := range withheld {
		admits, err := s.admits(e)
		if err != nil {
			return err
		}
		if admits {
			return withheldError(e)
		}
	}

	// The sample may lack the few users of a large domain who can sign in.
	if len(withheld) > 0 {
		s.trace("userAccountControl is withheld for %s, who may not sign in; to check it for someone who may, use --user", withheld[0].DN)
	}
	return nil
}

// admits reports whether an account by itself may sign in. It adds nothing to the trace, which is about another user.
func (s *session) admits(e *wire.Entry) (bool, error) {
	silent := *s
	silent.trace = func(string, ...any) {}

	_, err := silent.identify(e)
	if isUnreachable(err) {
		return false, err
	}
	return err == nil, nil
}

// accounts returns some of the users who match both the provider's filter and the given conditions.
func (s *session) accounts(conditions string) ([]*wire.Entry, error) {
	filter := "(&" + conditions + strings.ReplaceAll(s.filter(), namePlaceholder, "*") + ")"
	found, err := s.search(s.base, wire.ScopeWholeSubtree, maxAccounts, filter, s.userAttributes())
	if err != nil && len(found) < maxAccounts {
		return nil, account.Fail(account.Unreachable, "cannot search the directory below %.256q: %s", s.base, explain(err))
	}
	return found, nil
}

// noteControl remembers an account that fails checkControl. The user is still admitted, because a refusal would lock everyone out.
func (s *session) noteControl(e *wire.Entry) {
	if s.checkControl(e) != nil {
		s.d.withheld.Store(e)
	}
}

// recheckWithheld ends the Warning once the account is readable, is gone, or may no longer sign in.
func (d *Directory) recheckWithheld(ctx context.Context) {
	known := d.withheld.Load()
	if known == nil {
		return
	}

	// After an error the warning stays, and Watch reports the directory's failure.
	_, _ = d.withSession(ctx, func(string, ...any) {}, func(s *session) (*account.User, error) {
		e, err := s.bySubject(subjectOf(known))
		isWithheld := e != nil && s.checkControl(e) != nil
		if isWithheld {
			isWithheld, err = s.admits(e)
		}

		if err == nil && !isWithheld {
			d.withheld.CompareAndSwap(known, nil)
		}
		return nil, err
	})
}

// Warning describes a problem with which users can still sign in, for operators. It returns "" if there is none.
func (d *Directory) Warning() string {
	if e := d.withheld.Load(); e != nil {
		return withheldError(e).Error()
	}
	return ""
}

// checkNamesakes returns an error if another account could sign in under the same name. A global catalog covers a whole forest, but
// sAMAccountName is unique only within a domain.
func (s *session) checkNamesakes(e *wire.Entry, name string) error {
	if !s.active || !strings.EqualFold(s.nameClaim(), "sAMAccountName") {
		return nil
	}

	found, err := s.accounts("(sAMAccountName=" + escape(name) + ")")
	if err != nil {
		return err
	}
	for _, other := range found {
		if subjectOf(other) == subjectOf(e) {
			continue
		}

		admits, err := s.admits(other)
		if err != nil {
			return err
		}
		if admits {
			return account.Fail(account.NotAllowed, "%.256q and %.256q have the same name, and would be one user: "+
				"give the provider --name-claim userPrincipalName", e.DN, other.DN)
		}
	}
	return nil
}
