package qlikview

import (
	"slices"
	"strings"
)

// Settings that say how doors know users.
const (
	UserSourceKey = "user.source"
	UserHeaderKey = "user.header"
)

// defaultHeader is the vendor's, for whom the file names none.
const defaultHeader = "QVUSER"

// Authentication is how the web server knows its users. The elements have no documented names, but the management console offers few
// values, by which they are found.
type Authentication struct {
	Level  Value // always, login or never
	Type   Value // ntlm, header or custom
	Header Value // that names the user
}

// UsesHeader reports whether a header names the user.
func (a Authentication) UsesHeader() bool { return a.Type.Text == "header" && a.Level.Text != "never" }

// read takes what is below an element, and lists the rest.
func (a *Authentication) read(e *element) []Left {
	var left []Left
	for _, child := range e.children {
		value := strings.ToLower(child.value())
		kind := map[string]string{"ntlm": "ntlm", "header": "header", "httpheader": "header", "custom": "custom", "customuser": "custom", "custom user": "custom"}[value]
		name := strings.ToLower(child.name)
		switch {
		case name == "loginaddress" || name == "logoutaddress":
			left = append(left, Left{Line: child.line, What: child.name, Instead: "nothing: doors have pages of their own at /usher/sign-in and /usher/sign-out"})
		case name == "safeforwardlist":
			left = append(left, Left{Line: child.line, What: child.name, Instead: "nothing: after a sign-in doors lead to hosts of the cluster alone"})
		case slices.Contains([]string{"always", "login", "never"}, value) && a.Level.Line == 0:
			a.Level = Value{value, child.line}
		case kind != "" && a.Type.Line == 0:
			a.Type = Value{kind, child.line}
		case strings.Contains(name, "header") && isHeader(child.value()) && a.Header.Line == 0:
			a.Header = Value{child.value(), child.line}
		case strings.Contains(name, "prefix"):
			left = append(left, Left{Line: child.line, What: child.name, Instead: `doors keep names as they come; what engines call a user, says usher setting set engine.identity_name`})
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

// users takes over a header that names the user, unless doors know users in another way already.
func (p *Plan) users(a Authentication, now State) {
	leave := func(v Value, what, instead string) {
		p.Left = append(p.Left, Left{Line: v.Line, What: what, Instead: instead})
	}
	const signIn = ", then usher setting set " + UserSourceKey + " sign-in"
	switch {
	case a.Level.Text == "never":
		return
	case a.Type.Text == "ntlm":
		leave(a.Type, "users of Windows", "they sign in with your directory: usher provider add NAME --kind ldap"+signIn)
	case a.Type.Text == "custom":
		leave(a.Type, "custom users", "they get a password of the cluster's own: usher user add NAME, usher provider add own --kind local"+signIn)
	case a.UsesHeader():
		header := a.Header
		if header.Line == 0 {
			header = Value{defaultHeader, a.Type.Line}
		}
		if now.UserSource != "none" && now.UserSource != "header" {
			leave(a.Type, "header "+header.Text, "nothing: doors know users by "+UserSourceKey+" "+now.UserSource)
			break
		}
		if !strings.EqualFold(now.UserHeader, header.Text) {
			p.Changes = append(p.Changes, Change{header.Line, ChangeSetting, UserHeaderKey, now.UserHeader, header.Text})
		}
		if now.UserSource == "none" { // after the header, lest doors believe another one meanwhile
			p.Changes = append(p.Changes, Change{max(a.Type.Line, header.Line), ChangeSetting, UserSourceKey, now.UserSource, "header"})
		}
		leave(header, "header "+header.Text, "it counts from your proxies alone: usher setting set door.trusted_networks NETWORKS")
	}
	if a.Level.Text == "login" && a.Type.Text != "header" {
		leave(a.Level, "users who do not log in", "they may come in, too, with usher setting set sign_in.access open")
	}
}
