package qlikview

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// Settings that control how doors identify users.
const (
	UserSourceKey = "user.source"
	UserHeaderKey = "user.header"
)

// defaultHeader is the header that QlikView uses if the file specifies none.
const defaultHeader = "QVUSER"

// Authentication describes how the web server identifies users. The element names are undocumented, so the elements are recognized
// by their values, of which the management console offers only a few.
type Authentication struct {
	Level  Value // always, login or never
	Type   Value // ntlm, header or custom
	Header Value // the header that carries the user's name
}

// UsesHeader reports whether users are identified by a request header.
func (a Authentication) UsesHeader() bool { return a.Type.Text == "header" && a.Level.Text != "never" }

// read fills in a from the descendants of e, and returns those that cannot be imported.
func (a *Authentication) read(e *element) []Left {
	var left []Left
	for _, child := range e.children {
		value := strings.ToLower(child.value())
		kind := map[string]string{
			"ntlm": "ntlm", "header": "header", "httpheader": "header", "custom": "custom", "customuser": "custom", "custom user": "custom",
		}[value]
		name := strings.ToLower(child.name)
		switch {
		case name == "loginaddress" || name == "logoutaddress":
			left = append(left, Left{
				Line: child.line, What: child.name,
				Instead: "no action needed: doors have their own pages at /usher/sign-in and /usher/sign-out",
			})
		case name == "safeforwardlist":
			left = append(left, Left{
				Line: child.line, What: child.name, Instead: "no action needed: after sign-in, doors redirect only to the cluster's hosts",
			})
		case slices.Contains([]string{"always", "login", "never"}, value) && a.Level.Line == 0:
			a.Level = Value{value, child.line}
		case kind != "" && a.Type.Line == 0:
			a.Type = Value{kind, child.line}
		case strings.Contains(name, "header") && isHeader(child.value()) && a.Header.Line == 0:
			a.Header = Value{child.value(), child.line}
		case strings.Contains(name, "prefix"):
			left = append(left, Left{
				Line: child.line, What: child.name,
				Instead: `doors do not change user names; to change the name that engines receive, run usher setting set engine.identity_name`,
			})
		case value == "" && len(child.children) > 0:
			left = append(left, a.read(child)...)
		case value != "" || len(child.children) > 0:
			left = append(left, unknown(child))
		}
	}
	return left
}

func isHeader(s string) bool {
	return s != "" && len(s) <= 64 && !strings.ContainsFunc(s, func(r rune) bool {
		return r != '-' && r != '_' && (r < '0' || r > '9') && (r < 'a' || r > 'z') && (r < 'A' || r > 'Z')
	})
}

// users imports header authentication, unless the doors already identify users in another way. Other methods become manual steps.
func (p *Plan) users(a Authentication, now State) {
	addManualStep := func(v Value, what, instead string) {
		p.Left = append(p.Left, Left{Line: v.Line, What: what, Instead: instead})
	}
	const signIn = ", then usher setting set " + UserSourceKey + " sign-in"
	switch {
	case a.Level.Text == "never":
		return
	case a.Type.Text == "ntlm":
		addManualStep(a.Type, "Windows users", "they sign in with your directory: usher provider add NAME --kind ldap"+signIn)
	case a.Type.Text == "custom":
		addManualStep(a.Type, "custom users",
			"create local users with passwords: usher user add NAME, usher provider add own --kind local"+signIn)
	case a.UsesHeader():
		header := a.Header
		if header.Line == 0 {
			header = Value{defaultHeader, a.Type.Line}
		}
		if now.UserSource != fsm.SourceNone && now.UserSource != fsm.SourceHeader {
			addManualStep(a.Type, "header "+header.Text,
				"no action needed: doors already identify users with "+UserSourceKey+" "+now.UserSource)
			break
		}
		if !strings.EqualFold(now.UserHeader, header.Text) {
			p.Changes = append(p.Changes, Change{header.Line, ChangeSetting, UserHeaderKey, now.UserHeader, header.Text})
		}
		if now.UserSource == fsm.SourceNone { // set after the header name, so that doors never trust the wrong header
			p.Changes = append(p.Changes, Change{max(a.Type.Line, header.Line), ChangeSetting, UserSourceKey, now.UserSource, fsm.SourceHeader})
		}
		addManualStep(header, "header "+header.Text,
			"the header is accepted only from trusted proxies; list them with usher setting set door.trusted_networks NETWORKS")
	}
	if a.Level.Text == "login" {
		addManualStep(a.Level, "users who do not log in", "to allow anonymous access, run usher setting set sign_in.access open")
	}
}
