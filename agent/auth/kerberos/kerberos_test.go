package kerberos_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/kerberos"
	"github.com/ushercluster/usher/agent/auth/kerberos/kerberostest"
	"github.com/ushercluster/usher/agent/base/testkit"
)

const (
	principal = "HTTP/bi.corp.example"
	realm     = "CORP.EXAMPLE"
)

func keysOf(t *testing.T, version uint8) kerberos.Keys {
	t.Helper()
	keys, err := kerberos.ReadKeytab(kerberostest.Keytab(t, principal, realm, version, kerberostest.AES256), false)
	testkit.OK(t, err)
	return keys
}

func TestOpenAcceptsOnlyValidTickets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := kerberos.NewService(keysOf(t, 3), time.Now)
		good := kerberostest.Ticket{User: "ada", Service: principal, Realm: realm, Version: 3}
		with := func(change func(*kerberostest.Ticket)) []byte { k := good; change(&k); return k.Token(t) }
		broken := good.Token(t)
		broken[len(broken)-1] ^= 1
		for _, c := range []struct {
			name  string
			token []byte
			kind  account.Kind
			want  string // expected in the error; "" for success
		}{
			{"right", good.Token(t), 0, ""},
			{"without SPNEGO", with(func(k *kerberostest.Ticket) { k.Bare = true }), 0, ""},
			{"another name of the account", with(func(k *kerberostest.Ticket) { k.Clock = 4 * time.Minute }), 0, ""},
			{"expired", with(func(k *kerberostest.Ticket) { k.Begins, k.Ends = -10*time.Hour, -6*time.Minute }), account.Refused, "expired at"},
			{"not yet", with(func(k *kerberostest.Ticket) { k.Begins = time.Hour }), account.Refused, "1h0m0s ahead of this node's"},
			{"marked as invalid", with(func(k *kerberostest.Ticket) { k.Invalid = true }), account.Refused, "is not valid yet"},
			{"a clock that is ahead", with(func(k *kerberostest.Ticket) { k.Clock = 6 * time.Minute }), account.Refused, "6m0s ahead of this node's"},
			{"a clock that is behind", with(func(k *kerberostest.Ticket) { k.Clock = -time.Hour }), account.Refused, "1h0m0s behind this node's"},
			{"another service", with(func(k *kerberostest.Ticket) { k.Service = "cifs/bi.corp.example" }), account.Unbelieved, "not a web service"},
			{"another server's key", with(func(k *kerberostest.Ticket) { k.Service = "HTTP/other.corp.example" }), account.Unreachable, "keytab does not match"},
			{
				"a newer key", with(func(k *kerberostest.Ticket) { k.Version = 4 }), account.Unreachable,
				"using key 4 with AES-256, but the keytab has HTTP/bi.corp.example@CORP.EXAMPLE, key 3, AES-256",
			},
			{"a weak key", with(func(k *kerberostest.Ticket) { k.Encryption = kerberostest.RC4 }), account.Unreachable, "with RC4"},
			{"another user's ticket", with(func(k *kerberostest.Ticket) { k.Sender = "ben" }), account.Unbelieved, "a different user"},
			{"a user of another domain", with(func(k *kerberostest.Ticket) { k.UserRealm = "OTHER.EXAMPLE" }), account.NotAllowed, "OTHER.EXAMPLE"},
			{"a service", with(func(k *kerberostest.Ticket) { k.User = "host/pc7" }), account.NotAllowed, "not to a user"},
			{"changed on its way", broken, account.Unbelieved, "not sent by its owner"},
			{"NTLM", kerberostest.NTLM(t), account.Refused, "offered NTLM"},
			{"bare NTLM", []byte("NTLMSSP\x00\x01"), account.Refused, "offered NTLM"},
			{"nothing", nil, account.Unbelieved, "not a Kerberos ticket"},
			{"garbage", []byte("garbage"), account.Unbelieved, "not a Kerberos ticket"},
			{"huge", bytes.Repeat([]byte{0x60}, 65<<10), account.Unbelieved, "larger than 64 KiB"},
		} {
			got, err := s.Open(c.token)
			var e *account.Error
			switch {
			case c.want == "":
				if err != nil || got.User != "ada" || got.Realm != realm {
					t.Errorf("%s: Open = %+v, %v, want ada of %s", c.name, got, err, realm)
				}
			case !errors.As(err, &e) || e.Kind != c.kind || !strings.Contains(err.Error(), c.want):
				t.Errorf("%s: Open = %+v, %v, want an error of kind %d with %q", c.name, got, err, c.kind, c.want)
			}
		}
		token := good.Token(t)
		first, _ := s.Open(token)
		again, _ := s.Open(token)
		if other, _ := s.Open(good.Token(t)); first.ID != again.ID || first.ID == other.ID {
			t.Errorf("the IDs of a token, its copy and a new token are %x, %x and %x, want only the first two equal",
				first.ID, again.ID, other.ID)
		}
	})
}

// TestReplacedKeyStaysValidForADay checks that the old key stays valid for a day, because users still have tickets for it.
func TestReplacedKeyStaysValidForADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		keys := keysOf(t, 4).After(keysOf(t, 3), time.Now()).After(nil, time.Now())
		keys = keys.After(keys, time.Now()) // Installing the same keys again changes nothing.
		text, err := keys.Encode()
		testkit.OK(t, err)
		if keys, err = kerberos.DecodeKeys(text); err != nil || len(keys) != 2 {
			t.Fatalf("DecodeKeys = %v, %v, want 2 keys", keys, err)
		}
		s := kerberos.NewService(keys, time.Now)
		opens := func(version uint8) bool {
			_, err := s.Open(kerberostest.Ticket{User: "ada", Service: principal, Realm: realm, Version: version}.Token(t))
			return err == nil
		}
		if !opens(3) || !opens(4) || opens(5) {
			t.Errorf("at first, keys 3, 4 and 5 work: %t, %t, %t, want only 3 and 4", opens(3), opens(4), opens(5))
		}
		time.Sleep(24 * time.Hour)
		if opens(3) || !opens(4) {
			t.Errorf("after a day, keys 3 and 4 work: %t, %t, want only 4", opens(3), opens(4))
		}
		if told := fmt.Sprintf("%v %+v %#v", keys, keys, keys); strings.Contains(told, fmt.Sprint([]byte(keys[0].Secret))[1:9]) {
			t.Error("formatting the keys prints a secret, want it hidden")
		}
	})
}

// TestReadKeytabExplainsWhyAKeytabIsUnusable checks that each kind of unusable keytab gets its own error, which reveals no key.
func TestReadKeytabExplainsWhyAKeytabIsUnusable(t *testing.T) {
	good := kerberostest.Keytab(t, principal, realm, 3, kerberostest.AES256)
	rc4 := kerberostest.Keytab(t, principal, realm, 3, kerberostest.RC4)
	join := func(files ...[]byte) []byte {
		out := []byte{5, 2}
		for _, f := range files {
			out = append(out, f[2:]...)
		}
		return out
	}
	gap := []byte{5, 2, 0xff, 0xff, 0xff, 0xfe, 1, 2}
	for _, c := range []struct {
		name string
		file []byte
		rc4  bool
		keys int
		want string
	}{
		{"one key", good, false, 1, ""},
		{"among other keys and a gap", join(rc4, gap, kerberostest.Keytab(t, "host/bi", realm, 3, kerberostest.AES256), good), false, 1, ""},
		{"RC4, as asked for", join(rc4, good), true, 2, ""},
		{"filled up", append(slices.Clone(good), 0, 0, 0, 0, 0), false, 1, ""},
		{"RC4 alone", rc4, false, 0, "only weak keys (HTTP/bi.corp.example@CORP.EXAMPLE, key 3, RC4)"},
		{"another service", kerberostest.Keytab(t, "host/bi", realm, 3, kerberostest.AES256), false, 0, "only for host/bi"},
		{"two domains", join(good, kerberostest.Keytab(t, principal, "OTHER.EXAMPLE", 3, kerberostest.AES256)), false, 0, "two domains"},
		{"nothing in it", []byte{5, 2}, false, 0, "empty"},
		{"a part", good[:len(good)-5], false, 0, "not a keytab"},
		{"another file", []byte("-----BEGIN CERTIFICATE-----"), false, 0, "not a keytab"},
		{"the largest gap", []byte{5, 2, 0x80, 0, 0, 0}, false, 0, "not a keytab"},
		{"a huge file", make([]byte, 65<<10), false, 0, "larger than 64 KiB"},
	} {
		keys, err := kerberos.ReadKeytab(c.file, c.rc4)
		if c.want == "" && (err != nil || len(keys) != c.keys) || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: ReadKeytab = %v, %v, want %d keys and the error %q", c.name, keys, err, c.keys, c.want)
		}
	}
}

func FuzzOpen(f *testing.F) {
	t := new(testing.T)
	for _, k := range []kerberostest.Ticket{
		{User: "ada", Service: principal, Realm: realm, Version: 3},
		{User: "ada", Service: principal, Realm: realm, Version: 3, Bare: true},
	} {
		f.Add(k.Token(t))
	}
	f.Add(kerberostest.NTLM(t))
	file := kerberostest.Keytab(t, principal, realm, 3, kerberostest.AES256)
	f.Add(file)
	keys, err := kerberos.ReadKeytab(file, false)
	testkit.OK(f, err)
	s := kerberos.NewService(keys, time.Now)
	f.Fuzz(func(t *testing.T, b []byte) {
		if k, err := s.Open(b); (k == nil) == (err == nil) {
			t.Errorf("Open = %v, %v, want either a ticket or an error", k, err)
		}
		_, _ = kerberos.ReadKeytab(b, true) // must not panic
	})
}
