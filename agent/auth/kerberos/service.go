package kerberos

import (
	"bytes"
	"crypto/sha256"
	"encoding/asn1"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jcmturner/gokrb5/v8/iana/flags"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"
	"golang.org/x/crypto/cryptobyte"
	tag "golang.org/x/crypto/cryptobyte/asn1"

	"github.com/ushercluster/usher/agent/auth/account"
)

const (
	maxToken = 64 << 10 // users in hundreds of groups have large tokens

	// Skew is the maximum difference between the clocks of a user's machine and this node. An authenticator is therefore valid for
	// twice this time.
	Skew = 5 * time.Minute
)

// Service verifies tickets for a web service. It is safe for concurrent use.
type Service struct {
	keys Keys
	now  func() time.Time // wall clock
}

// NewService returns a Service. keys must not be empty.
func NewService(keys Keys, now func() time.Time) *Service { return &Service{keys, now} }

// Ticket is the identity in a verified ticket.
type Ticket struct {
	User  string // account name in the domain, such as ada
	Realm string // such as CORP.EXAMPLE
	ID    string // unique to this sign-in, so a repeated ID means a replay
}

// Open verifies a base64-decoded Negotiate token. Its errors explain the problem to operators.
func (s *Service) Open(token []byte) (t *Ticket, err error) {
	defer func() {
		if recover() != nil { // The Kerberos library can panic on malformed input.
			t, err = nil, errGarbage()
		}
	}()
	if len(token) > maxToken {
		return nil, account.Fail(account.Unbelieved, "the browser's ticket is larger than %d KiB", maxToken>>10)
	}
	b, err := request(token)
	if err != nil {
		return nil, err
	}
	var r messages.APReq
	if r.Unmarshal(b) != nil || len(r.Ticket.SName.NameString) == 0 {
		return nil, errGarbage()
	}
	if err := s.openTicket(&r.Ticket); err != nil {
		return nil, err
	}
	if err := s.checkTicket(&r); err != nil {
		return nil, err
	}
	id := sha256.Sum256(r.EncryptedAuthenticator.Cipher)
	return &Ticket{User: r.Authenticator.CName.NameString[0], Realm: r.Authenticator.CRealm, ID: string(id[:])}, nil
}

// openTicket decrypts a ticket with whichever key works. The service name is not encrypted and could be forged, so only the key
// proves anything. The name is checked merely to catch a ticket for mail or file services that was sent by mistake.
func (s *Service) openTicket(t *messages.Ticket) error {
	name := strings.Join(t.SName.NameString, "/")
	if !isWeb(name) {
		return account.Fail(account.Unbelieved, "the browser's ticket is for %.128q, which is not a web service", name)
	}
	keys, now := slices.Clone(s.keys), s.now().Unix()
	slices.SortStableFunc(keys, func(a, b Key) int { return rank(&a, t) - rank(&b, t) })
	for _, k := range keys {
		if k.Type != t.EncPart.EType || k.Until != 0 && k.Until <= now {
			continue
		}
		if t.Decrypt(types.EncryptionKey{KeyType: k.Type, KeyValue: k.Secret}) == nil {
			return nil
		}
	}
	return account.Fail(account.Unreachable, "the keytab does not match: "+
		"the domain %.128q encrypted the ticket for %.128q using key %d with %s, but the keytab has %s",
		t.Realm, name, t.EncPart.KVNO, typeName(t.EncPart.EType), s.keys.describe())
}

// rank sorts the key version that a ticket names first. The other keys are tried too, because some keytabs have wrong version
// numbers.
func rank(k *Key, t *messages.Ticket) int {
	if k.Version == uint32(t.EncPart.KVNO) { //nolint:gosec // an overflow only affects the order
		return 0
	}
	return 1
}

func (all Keys) describe() string {
	out := make([]string, len(all))
	for i := range all {
		out[i] = all[i].String()
	}
	return fmt.Sprintf("%.512s", strings.Join(out, "; "))
}

// checkTicket checks that the ticket is currently valid and was sent by its owner (RFC 4120 3.2.3).
func (s *Service) checkTicket(r *messages.APReq) error {
	in, now := &r.Ticket.DecryptedEncPart, s.now()
	begin := in.StartTime
	if begin.IsZero() {
		begin = in.AuthTime
	}
	switch {
	case begin.Sub(now) > Skew:
		return clocks(begin.Sub(now))
	case types.IsFlagSet(&in.Flags, flags.Invalid):
		return account.Fail(account.Refused, "the ticket is not valid yet")
	case now.Sub(in.EndTime) > Skew:
		return account.Fail(account.Refused, "the ticket expired at %s; this node's time is %s", in.EndTime.UTC().Format(time.DateTime),
			now.UTC().Format(time.DateTime))
	}
	if r.DecryptAuthenticator(in.Key) != nil {
		return account.Fail(account.Unbelieved, "the ticket was not sent by its owner")
	}
	a := &r.Authenticator
	sent := a.CTime.Add(time.Duration(a.Cusec) * time.Microsecond)
	switch {
	case !a.CName.Equal(in.CName) || a.CRealm != in.CRealm || len(a.CName.NameString) == 0:
		return account.Fail(account.Unbelieved, "the ticket belongs to a different user than the one who sent it")
	case sent.Sub(now).Abs() > Skew:
		return clocks(sent.Sub(now))
	case a.CRealm != s.keys[0].Realm:
		return account.Fail(account.NotAllowed, "the user belongs to the domain %.128q, but the keytab is for %.128q: "+
			"the directory has no users from other domains", a.CRealm, s.keys[0].Realm)
	case len(a.CName.NameString) != 1:
		return account.Fail(account.NotAllowed, "the ticket belongs to the service %.128q, not to a user", a.CName.PrincipalNameString())
	}
	return nil
}

func clocks(ahead time.Duration) error {
	way := "ahead of"
	if ahead < 0 {
		way = "behind"
	}
	return account.Fail(account.Refused, "the clock of the user's machine is %s %s this node's, but Kerberos allows only %s: "+
		"synchronize both clocks with the domain", ahead.Abs().Round(time.Second), way, Skew)
}

// Identifiers of the mechanisms and tokens that browsers send.
var (
	spnego       = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 2}
	kerberos5    = asn1.ObjectIdentifier{1, 2, 840, 113554, 1, 2, 2}
	kerberosOld  = asn1.ObjectIdentifier{1, 2, 840, 48018, 1, 2, 2} // Windows' truncated OID for kerberos5: [MS-SPNG] 3.1.5.2
	isRequest    = []byte{1, 0}                                     // RFC 4121 4.1
	isNTLM       = []byte("NTLMSSP\x00")
	application0 = tag.Tag(0x60)
)

func inTag(n uint8) tag.Tag { return tag.Tag(n).Constructed().ContextSpecific() }

// request extracts the Kerberos request (AP-REQ) from a Negotiate token.
func request(token []byte) ([]byte, error) {
	if bytes.HasPrefix(token, isNTLM) {
		return nil, errNTLM()
	}
	method, rest, ok := unwrap(token)
	if ok && method.Equal(spnego) {
		var methods []asn1.ObjectIdentifier
		if methods, token, ok = offered(rest); !ok {
			return nil, errGarbage()
		}
		// The token belongs to the first mechanism that the browser offers, so it is a Kerberos ticket only if that mechanism is
		// Kerberos.
		if len(token) == 0 || !slices.ContainsFunc(methods[:1], isKerberos) {
			return nil, errNTLM()
		}
		method, rest, ok = unwrap(token)
	}
	if !ok || !isKerberos(method) || !bytes.HasPrefix(rest, isRequest) {
		return nil, errGarbage()
	}
	return rest[len(isRequest):], nil
}

func isKerberos(method asn1.ObjectIdentifier) bool {
	return method.Equal(kerberos5) || method.Equal(kerberosOld)
}

func errNTLM() error {
	return account.Fail(account.Refused, "the browser has no Kerberos ticket for this site and offered NTLM or another mechanism: "+
		"its machine is outside the domain, or no account has the service principal name")
}

func errGarbage() error {
	return account.Fail(account.Unbelieved, "the browser's token is not a Kerberos ticket")
}

// unwrap splits a token into its mechanism and its payload (RFC 2743 3.1).
func unwrap(token []byte) (method asn1.ObjectIdentifier, rest []byte, ok bool) {
	s, in := cryptobyte.String(token), cryptobyte.String(nil)
	ok = s.ReadASN1(&in, application0) && s.Empty() && in.ReadASN1ObjectIdentifier(&method)
	return method, in, ok
}

// offered parses a NegTokenInit (RFC 4178 4.2.1). It returns the mechanisms in the browser's order of preference, and the token for
// the first.
func offered(b []byte) (methods []asn1.ObjectIdentifier, token []byte, ok bool) {
	s := cryptobyte.String(b)
	var in, list, inner cryptobyte.String
	if !s.ReadASN1(&in, inTag(0)) || !s.Empty() || !in.ReadASN1(&in, tag.SEQUENCE) ||
		!in.ReadASN1(&list, inTag(0)) || !list.ReadASN1(&list, tag.SEQUENCE) {
		return nil, nil, false
	}
	for !list.Empty() {
		var m asn1.ObjectIdentifier
		if !list.ReadASN1ObjectIdentifier(&m) {
			return nil, nil, false
		}
		methods = append(methods, m)
	}
	var has bool
	if !in.SkipOptionalASN1(inTag(1)) || !in.ReadOptionalASN1(&inner, &has, inTag(2)) || has && !inner.ReadASN1(&inner, tag.OCTET_STRING) {
		return nil, nil, false
	}
	return methods, inner, len(methods) > 0
}
