// Package kerberostest issues Kerberos keytabs and tickets for tests, without a network.
package kerberostest

import (
	"encoding/asn1"
	"encoding/base64"
	"testing"
	"time"

	"github.com/jcmturner/gokrb5/v8/iana/flags"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"
)

// Encryption types.
const (
	AES256 = 18
	RC4    = 23
)

// Keytab returns a keytab file with a service's key. Each version has a different key.
func Keytab(t *testing.T, service, realm string, version uint8, encryption int32) []byte {
	t.Helper()
	b, err := keys(t, service, realm, version, encryption).Marshal()
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func keys(t *testing.T, service, realm string, version uint8, encryption int32) *keytab.Keytab {
	t.Helper()
	k := keytab.New()
	if err := k.AddEntry(service, realm, "password "+string('0'+rune(version)), time.Unix(1, 0), version, encryption); err != nil {
		t.Fatal(err)
	}
	return k
}

// Ticket describes a browser's ticket. Its fields can make it invalid in various ways.
type Ticket struct {
	User, Service, Realm string
	Version              uint8 // version of the service's key
	Encryption           int32 // AES256 by default

	UserRealm string        // Realm by default
	Sender    string        // User by default
	Clock     time.Duration // how far the user's clock is ahead
	Begins    time.Duration // start of the validity, relative to now
	Ends      time.Duration // end of the validity, relative to now; ten hours by default
	Invalid   bool
	Bare      bool // without SPNEGO
}

var (
	spnego     = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 2}
	kerberos5  = asn1.ObjectIdentifier{1, 2, 840, 113554, 1, 2, 2}
	ofWindows  = asn1.ObjectIdentifier{1, 2, 840, 48018, 1, 2, 2}
	isRequest  = []byte{1, 0}
	ntlmMethod = asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 311, 2, 2, 10}
)

// Token returns the encrypted ticket with an authenticator, as a browser would send it.
func (k Ticket) Token(t *testing.T) []byte {
	t.Helper()
	or := func(s, other string) string {
		if s == "" {
			return other
		}
		return s
	}
	if k.Encryption == 0 {
		k.Encryption = AES256
	}
	if k.Ends == 0 {
		k.Ends = 10 * time.Hour
	}
	name := func(s string) types.PrincipalName { p, _ := types.ParseSPNString(s); return p }
	now, about := time.Now().UTC(), types.NewKrbFlags()
	if k.Invalid {
		types.SetFlag(&about, flags.Invalid)
	}
	ticket, session, err := messages.NewTicket(name(k.User), or(k.UserRealm, k.Realm), name(k.Service), k.Realm, about,
		keys(t, k.Service, k.Realm, k.Version, k.Encryption), k.Encryption, int(k.Version),
		now.Add(k.Begins), now.Add(k.Begins), now.Add(k.Ends), now.Add(k.Ends))
	if err != nil {
		t.Fatal(err)
	}
	a, err := types.NewAuthenticator(or(k.UserRealm, k.Realm), name(or(k.Sender, k.User)))
	if err != nil {
		t.Fatal(err)
	}
	a.CTime = a.CTime.Add(k.Clock)
	r, err := messages.NewAPReq(ticket, session, a)
	if err != nil {
		t.Fatal(err)
	}
	b, err := r.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	b = wrap(t, kerberos5, append(isRequest[:2:2], b...))
	if k.Bare {
		return b
	}
	return Offer(t, b, ofWindows, kerberos5, ntlmMethod)
}

// Offer returns a SPNEGO message that offers several mechanisms, with a token for the first.
func Offer(t *testing.T, token []byte, methods ...asn1.ObjectIdentifier) []byte {
	t.Helper()
	inner := marshal(t, struct {
		Methods []asn1.ObjectIdentifier `asn1:"explicit,tag:0"`
		Token   []byte                  `asn1:"explicit,tag:2,omitempty"`
	}{methods, token})
	return wrap(t, spnego, marshal(t, asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: 0, IsCompound: true, Bytes: inner}))
}

// NTLM returns the token that a browser sends if it has no ticket.
func NTLM(t *testing.T) []byte {
	t.Helper()
	return Offer(t, []byte("NTLMSSP\x00\x01\x00\x00\x00"), ntlmMethod)
}

func wrap(t *testing.T, method asn1.ObjectIdentifier, b []byte) []byte {
	t.Helper()
	return marshal(t, asn1.RawValue{Class: asn1.ClassApplication, Tag: 0, IsCompound: true, Bytes: append(marshal(t, method), b...)})
}

func marshal(t *testing.T, v any) []byte {
	t.Helper()
	b, err := asn1.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// Field returns the value of the Authorization header for a token.
func Field(token []byte) string { return "Negotiate " + base64.StdEncoding.EncodeToString(token) }
