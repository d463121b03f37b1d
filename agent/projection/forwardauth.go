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
	forwardURL   = "user.forward_url"
	forwardHosts = "user.forward_hosts"
)

// usesForwardAuth reports whether the settings in v enable forward auth.
func usesForwardAuth(v fsm.View) bool { return v.Text("user.source") == "forward-auth" }

// forwardAuthSettings returns the door settings for the forward-auth service configured in v.
func (p *Projection) forwardAuthSettings(v fsm.View) door.UserSettings {
	names := user.New(user.Config{IgnoreCase: v.Bool("user.ignore_case")}, nil, p.Now)
	s := forwardauth.New(forwardauth.Config{
		URL: v.Text(forwardURL), User: v.Text("user.forward_user_header"), Groups: v.Text("user.forward_groups_header"),
		Separator: v.Text("user.forward_groups_separator"), Copy: v.List("user.forward_headers"), Timeout: v.Duration("user.forward_timeout"),
		Name: func(value string) (string, error) {
			name, _, err := names.Name(value)
			return name, err
		},
	}, p.services)
	return door.UserService(s, lowerAll(v.List(forwardHosts)))
}

// forwardAuthProblem returns why an application that uses forward auth rejects all users, or "" if its configuration is complete.
func forwardAuthProblem(own appView) string {
	switch {
	case !usesForwardAuth(own.View):
	case own.Text(forwardURL) == "":
		return "user.source" + own.of + " is forward-auth, but " + forwardURL + " is not set, so all users are rejected"
	case own.of == "" && len(own.List(forwardHosts)) == 0:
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
	case "user.forward_user_header", "user.forward_groups_header":
		return checkForwardAuthHeader(value)
	case "user.forward_headers":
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
	return checkUserSetting("user.jwt_header", name) // this setting's rules also allow Authorization
}
