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

// asksService reports whether the door asks a service about each request, by the settings of v.
func asksService(v fsm.View) bool { return v.Text("user.source") == "forward-auth" }

// userService has the door ask the service that the settings of v name.
func (p *Projection) userService(v fsm.View) door.UserSettings {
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

// unaskedService says why nobody comes into an application that is to ask a service; "" when it can.
func unaskedService(own ownView) string {
	switch {
	case !asksService(own.View):
	case own.Text(forwardURL) == "":
		return "user.source" + own.of + " is forward-auth, and " + forwardURL + " is not set: nobody comes in"
	case own.of == "" && len(own.List(forwardHosts)) == 0:
		return "user.source is forward-auth, and " + forwardHosts + " names no host: nobody comes into the application default"
	}
	return ""
}

// checkServiceSetting checks what the schema cannot of the settings that say how a service is asked; others are fine.
func checkServiceSetting(key, value string) error {
	if value == "" {
		return nil
	}
	switch key {
	case forwardURL:
		return forwardauth.CheckURL(value)
	case forwardHosts:
		return checkUserSetting(signInHosts, value)
	case "user.forward_user_header", "user.forward_groups_header":
		return checkServiceField(value)
	case "user.forward_headers":
		var errs []error
		for name := range strings.SplitSeq(value, ",") {
			errs = append(errs, checkServiceField(name))
		}
		return errors.Join(errs...)
	}
	return nil
}

// checkServiceField says why a service cannot speak of users in a field.
func checkServiceField(name string) error {
	lower := strings.ToLower(name)
	if slices.Contains([]string{"set-cookie", "content-encoding", "x-forwarded-prefix"}, lower) || strings.HasPrefix(lower, "sec-websocket-") || strings.HasPrefix(lower, "proxy-") {
		return fmt.Errorf("%s has a meaning of its own: use another header", name)
	}
	return checkUserSetting("user.jwt_header", name) // which may be Authorization, too
}
