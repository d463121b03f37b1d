package projection

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/auth/forwardauth"
	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/fsm"
)

const (
	forwardURL   = string(fsm.UserForwardURL)
	forwardHosts = string(fsm.UserForwardHosts)
)

// usesForwardAuth reports whether the settings in v enable forward auth.
func usesForwardAuth(v fsm.View) bool { return fsm.UserSource.In(v) == "forward-auth" }

// forwardAuthSettings returns the door settings for the forward-auth service configured in v.
func (p *Projection) forwardAuthSettings(v fsm.View) door.UserSettings {
	names := user.New(user.Config{IgnoreCase: fsm.UserIgnoreCase.In(v)}, nil, p.Now)
	s := forwardauth.New(forwardauth.Config{
		URL: fsm.UserForwardURL.In(v), User: fsm.UserForwardUserHeader.In(v), Groups: fsm.UserForwardGroupsHeader.In(v),
		Separator: fsm.UserForwardGroupsSeparator.In(v), Copy: fsm.UserForwardHeaders.In(v), Timeout: fsm.UserForwardTimeout.In(v),
		Name: func(value string) (string, error) {
			name, _, err := names.Name(value)
			return name, err
		},
	}, p.services)
	return door.UserService(s, lowerAll(fsm.UserForwardHosts.In(v)))
}

// forwardAuthProblem returns why an application that uses forward auth rejects all users, or "" if its configuration is complete.
func forwardAuthProblem(own appView) string {
	switch {
	case !usesForwardAuth(own.View):
	case fsm.UserForwardURL.In(own.View) == "":
		return "user.source" + own.of + " is forward-auth, but " + forwardURL + " is not set, so all users are rejected"
	case own.of == "" && len(fsm.UserForwardHosts.In(own.View)) == 0:
		return "user.source is forward-auth, but " + forwardHosts + " is empty, so the default application rejects all users"
	}
	return ""
}

// checkForwardAuthSetting validates the syntax of the forward-auth settings. It ignores other keys.
func checkForwardAuthSetting(key, value string) error {
	if value == "" {
		return nil
	}
	switch key {
	case forwardURL:
		return forwardauth.CheckURL(value)
	case forwardHosts:
		return checkUserSetting(signInHosts, value)
	case string(fsm.UserForwardUserHeader), string(fsm.UserForwardGroupsHeader):
		return checkForwardAuthHeader(value)
	case string(fsm.UserForwardHeaders):
		var errs []error
		for name := range strings.SplitSeq(value, ",") {
			errs = append(errs, checkForwardAuthHeader(name))
		}
		return errors.Join(errs...)
	}
	return nil
}

// checkForwardAuthHeader returns an error if a forward-auth service may not use the header to describe users.
func checkForwardAuthHeader(name string) error {
	lower := strings.ToLower(name)
	if slices.Contains([]string{"set-cookie", "content-encoding", "x-forwarded-prefix"}, lower) || strings.HasPrefix(lower, "sec-websocket-") || strings.HasPrefix(lower, "proxy-") {
		return fmt.Errorf("the header %s is reserved; use another one", name)
	}
	return checkUserSetting(string(fsm.UserJWTHeader), name) // this setting's rules also allow Authorization
}
