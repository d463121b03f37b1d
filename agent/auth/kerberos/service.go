package kerberos

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jcmturner/gokrb5/v8/iana/flags"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"

	"github.com/ushercluster/usher/agent/auth/account"
)

const (
	maxToken = 64 << 10 // users in hundreds of groups have long ones

	// Skew is how far the clocks of a user's machine and of this one may differ. For twice that time an authenticator counts.
	Skew = 5 * time.Minute
)

// Service opens tickets for a web service. It is safe for concurrent use.
type Service struct {
	keys Keys
	now  func() time.Time // of the wall clock
}

// NewService makes a Service of at least one key.
func NewService(keys Keys, now func() time.Time) *Service { return &Service{keys, now} }

// Ticket says who a user is.
type Ticket struct {
	User  string // as the domain calls them, such as ada
	Realm string // of the domain: CORP.EXAMPLE
	ID    string // of this one login: whoever sends it again has copied it
}

// Open reads what a browser has sent after "Negotiate", without base64. Each error says in words what is wrong, for whoever runs the
// cluster.
func (s *Service) Open(token []byte) (t *Ticket, err error) {
	defer func() {
		if recover() != nil { // the library is not made for everything that somebody can write
			t, err = nil, errGarbage()
		}
	}()
	if len(token) > maxToken {
		return nil, account.Fail(account.Unbelieved, "the browser's ticket has more than %d KiB", maxToken>>10)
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

// openTicket finds the key. The name of the service stands outside of the seal, so that anybody could write another: what counts is
// that the key fits, and that nobody sends a ticket for mail or files by mistake.
func (s *Service) openTicket(t *messages.Ticket) error {
	name := strings.Join(t.SName.NameString, "/")
	if !isWeb(name) {
		return account.Fail(account.Unbelieved, "the browser's ticket is for %.128q, which is no web service", name)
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
	return account.Fail(account.Unreachable, "the keytab does not fit: the domain %.128q has sealed the ticket for %.128q by key %d with %s, and the keytab has %s",
		t.Realm, name, t.EncPart.KVNO, typeName(t.EncPart.EType), s.keys.describe())
}

// rank brings the key first that a ticket names. Some keytabs have wrong numbers, so that the others are tried, too.
func rank(k *Key, t *messages.Ticket) int {
	if k.Version == uint32(t.EncPart.KVNO) { //nolint:gosec // a number that fits no key is as good as none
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

// checkTicket finds out whether the ticket counts now, and whether its owner has sent it (RFC 4120 3.2.3).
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
		return account.Fail(account.Refused, "the ticket does not count yet")
	case now.Sub(in.EndTime) > Skew:
		return account.Fail(account.Refused, "the ticket has ended at %s, and it is %s here", in.EndTime.UTC().Format(time.DateTime), now.UTC().Format(time.DateTime))
	}
	if r.DecryptAuthenticator(in.Key) != nil {
		return account.Fail(account.Unbelieved, "the ticket was not sent by its owner")
	}
	a := &r.Authenticator
	sent := a.CTime.Add(time.Duration(a.Cusec) * time.Microsecond)
	switch {
	case !a.CName.Equal(in.CName) || a.CRealm != in.CRealm || len(a.CName.NameString) == 0:
		return account.Fail(account.Unbelieved, "the ticket is somebody else's than the one who sends it")
	case sent.Sub(now).Abs() > Skew:
		return clocks(sent.Sub(now))
	case a.CRealm != s.keys[0].Realm:
		return account.Fail(account.NotAllowed, "the user is of the domain %.128q, and the keytab of %.128q: the directory knows nobody there", a.CRealm, s.keys[0].Realm)
	case len(a.CName.NameString) != 1:
		return account.Fail(account.NotAllowed, "the ticket is that of the service %.128q, and not of a user", a.CName.PrincipalNameString())
	}
	return nil
}

func clocks(ahead time.Duration) error {
	way := "ahead of"
	if ahead < 0 {
		way = "behind"
	}
	return account.Fail(account.Refused, "the clock of the user's machine is %s %s this node's, and Kerberos allows %s: have both set by the domain's time", ahead.Abs().Round(time.Second), way, Skew)
}
