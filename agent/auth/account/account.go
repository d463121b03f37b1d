// Package account is what a provider says of a user who signs in, or why it signs nobody in.
package account

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"time"
)

// User is whom a provider has signed in, and who may come in.
type User struct {
	Subject string // never changes
	Name    string // by which sessions, rules and logs know the user
	Session string // the provider's own with this browser; "": it names none
	Groups  []string
	By      string            // the entry of who may come in that lets them in
	Claims  map[string]string // email, if the provider has checked it, name and preferred_username
	Until   time.Time         // when the provider wants the sign-in to end; zero if it sets no limit
}

// Login is what ties a provider's answer to the browser that has asked. All of it is random.
type Login struct {
	State           string // comes back with the browser
	Nonce, Verifier string // of OpenID Connect
	ID              string // of the request, by SAML
}

// Logout is a provider's word that it has signed somebody out: the browser of one session if it names one, else all of a user.
type Logout struct{ Subject, Session string }

// Nobody is the subject of an account that does not exist. There are few for all names, so that somebody who counts tries needs little
// room.
func Nobody(name string) string {
	return fmt.Sprintf(nobody+"%x", sha256.Sum256([]byte(strings.ToLower(name))))[:len(nobody)+4]
}

// IsNobody reports whether a subject is one of Nobody's.
func IsNobody(subject string) bool { return strings.HasPrefix(subject, nobody) }

const nobody = "none:"

// Kind says what a user is told of an Error.
type Kind uint8

// The kinds.
const (
	Unreachable Kind = iota // the provider, or an answer of it that makes sense
	Refused                 // the provider has not signed the user in
	Unbelieved              // what has come is not the answer to this login
	NotAllowed              // the user is somebody who may not come in

	// Of passwords alone.

	Wrong       // name or password
	Locked      // the provider takes no password for this account now
	Disabled    // the account may not be used, or no longer
	OldPassword // it is the right one, and has to be changed first
)

// Error is a login that came to nothing. Its text is for whoever runs the cluster.
type Error struct {
	Kind Kind
	Text string
	User string // with NotAllowed: the name, if it is known

	// Reason says what is wrong with the provider, as a clause that anonymous users may read. It may be empty.
	Reason string
}

func (e *Error) Error() string { return e.Text }

// Fail makes an Error.
func Fail(kind Kind, format string, args ...any) error {
	return &Error{Kind: kind, Text: fmt.Sprintf(format, args...)}
}

// Everybody is an entry of who may come in. It lets in whoever has an account at the provider.
const Everybody = "everybody"

// CheckAllow checks who may come in: everybody, domain:corp.example or group:NAME.
func CheckAllow(text string) error {
	kind, value, _ := strings.Cut(text, ":")
	if text == Everybody || (kind == "domain" || kind == "group") && value != "" {
		return nil
	}
	return fmt.Errorf("%.128q lets nobody in: write domain:corp.example, group:NAME, or everybody for all who have an account at the provider", text)
}
