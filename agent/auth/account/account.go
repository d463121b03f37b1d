// Package account defines the result of a sign-in for all kinds of identity provider: the user, or the reason for the failure.
package account

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"time"
)

// User is a user whom a provider has authenticated and who is allowed to sign in.
type User struct {
	Subject string // the provider's permanent ID for the user
	Name    string // the name used in sessions, rules and logs
	Session string // ID of the browser's session at the provider, if it sends one
	Groups  []string
	By      string            // the entry of the allow list that matched
	Claims  map[string]string // name, preferred_username and, if the provider has verified it, email
	Until   time.Time         // when the provider wants the sign-in to end; zero if it sets no limit
}

// LocalPrefix and a local user's name form that user's subject. The subjects of directory users never start with it.
const LocalPrefix = "own:"

// Login holds the random values that bind a provider's response to the browser that started the sign-in.
type Login struct {
	State           string // returned through the browser
	Nonce, Verifier string // for OpenID Connect
	ID              string // SAML request ID
	Silent          bool   // an OpenID Connect provider must respond without showing a page
}

// Logout is a provider's notification that a user has signed out. It ends one session if Session is set, and otherwise all of the
// user's sessions.
type Logout struct{ Subject, Session string }

// Nobody returns a placeholder subject for an account that does not exist. All names map to 65,536 subjects, which bounds the
// memory needed to count failed attempts.
func Nobody(name string) string {
	return fmt.Sprintf(nobody+"%x", sha256.Sum256([]byte(strings.ToLower(name))))[:len(nobody)+4]
}

// IsNobody reports whether subject is a placeholder returned by Nobody.
func IsNobody(subject string) bool { return strings.HasPrefix(subject, nobody) }

const nobody = "none:"

// Kind classifies an Error, and determines which message the user sees.
type Kind uint8

// The reasons why a sign-in can fail.
const (
	Unreachable Kind = iota // the provider is unreachable, or its response is unusable
	Refused                 // the provider refused to authenticate the user
	Unbelieved              // the response is not valid for this sign-in
	NotAllowed              // the user is authenticated but not allowed to sign in

	// These apply to sign-ins with a password.

	Wrong       // wrong name or password
	Locked      // the account is temporarily locked
	Disabled    // the account is disabled or has expired
	OldPassword // the password is correct but must be changed first
)

// Error describes a failed sign-in. Its text is meant for operators, not for users.
type Error struct {
	Kind Kind
	Text string
	User string // for NotAllowed, the user's name if it is known

	// Reason says what is wrong with the provider, as a clause that anonymous users may read. It may be empty.
	Reason string
}

func (e *Error) Error() string { return e.Text }

// Fail returns an *Error with a formatted text.
func Fail(kind Kind, format string, args ...any) error {
	return &Error{Kind: kind, Text: fmt.Sprintf(format, args...)}
}

// ErrWithheld means that a directory does not say whether an account is disabled. Its user can still sign in with a password.
var ErrWithheld = errors.New("the directory does not let the service account read userAccountControl")

// Everybody is the allow list entry that admits every user with an account at the provider.
const Everybody = "everybody"

// CheckAllow validates an entry of the allow list: everybody, domain:corp.example or group:NAME.
func CheckAllow(text string) error {
	kind, value, _ := strings.Cut(text, ":")
	if text == Everybody || (kind == "domain" || kind == "group") && value != "" {
		return nil
	}
	return fmt.Errorf("%.128q is not a valid allow entry: use domain:corp.example, group:NAME, "+
		"or everybody to allow all accounts at the provider", text)
}

// Attempt describes the last response that a node received from a provider, for the operator who tests that provider.
type Attempt struct {
	Provider string        `json:"provider"`
	Age      time.Duration `json:"age"`               // by the node's own clock, so that it is comparable between nodes
	Steps    []string      `json:"steps,omitempty"`   // what the response contained
	Problem  string        `json:"problem,omitempty"` // what the operator has to fix; empty if nothing
}

// FaultLife is how long a failed sign-in is reported as the provider's present state, unless the provider recovers.
const FaultLife = 5 * time.Minute

// LockoutWindow is how long a directory must receive no wrong password for an account before it resets its counter. Active Directory
// counts from the last wrong password, for 30 minutes by default. The extra minute covers a password that is still on its way.
const LockoutWindow = 31 * time.Minute
