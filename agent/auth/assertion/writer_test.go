package assertion

import (
	"crypto"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"math/big"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// testKeys returns two rotating keys, and certificates 1 and 2.
var testKeys = sync.OnceValue(func() *Keys {
	k := &Keys{Certificates: map[uint64]*Key{}}
	for n := uint64(1); n <= 2; n++ {
		der, err := NewKey()
		if err != nil {
			panic(err)
		}
		key, err := ParseKey(der)
		if err != nil {
			panic(err)
		}
		k.Ring = append(k.Ring, key)
		if k.Certificates[n], err = ParseCertified(der, n); err != nil {
			panic(err)
		}
	}
	return k
})

// writer returns a Writer for a product, optionally with a custom name template.
func writer(t *testing.T, kind, template string, now func() time.Time) *Writer {
	t.Helper()
	p := products()[kind]
	if template == "" {
		template = p.naming
	}
	naming, err := ParseNaming(template, []string{"corp.example=CORP"})
	testkit.OK(t, err)
	return NewWriter(Config{Headers: p.headers, product: p, naming: naming, audience: "bi", certificate: 1}, testKeys, now)
}

// TestValueListsTheGroupsOfEachRequest checks that the same user can have different groups in different browsers or programs.
func TestValueListsTheGroupsOfEachRequest(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	now := func() time.Time { return time.Unix(1_800_000_000, 0) }
	shiny := writer(t, "shiny", "", now)
	for groups, want := range map[string]string{"": `[]`, "finance\n": `["finance"]`, "a\"b\nzoë\n": `["a\"b","zo\u00eb"]`} {
		if got := string(shiny.Value([]byte("ada"), groups)); got != `{"user":"ada","groups":`+want+`}` {
			t.Errorf("Value(ada, %q) = %s, want the groups %s", groups, got, want)
		}
	}
	token := writer(t, "grafana-jwt", "", now).Value([]byte("ada"), "finance\n")
	if got := claimsOf(t, string(token)); !strings.Contains(got, `"groups":["finance"]`) {
		t.Errorf("the token has the claims %s, want the group finance", got)
	}
}

func TestEachProductGetsItsExactHeader(t *testing.T) {
	at := time.Unix(1_800_000_000, 0)
	for _, c := range []struct{ kind, template, user, header, want string }{
		{"grafana", "", "ada@corp.example", "X-WEBAUTH-USER", "ada@corp.example"},
		{"grafana", `{domain}\{name}`, "ada@corp.example", "X-WEBAUTH-USER", `CORP\ada`},
		{"grafana", `{domain}\{name}`, "ada", "X-WEBAUTH-USER", ""},
		{"headers", "{name}", "zoë@corp.example", "", "zoë"},
		{"qlikview", "", `CORP\ada`, "QVUSER", `CORP\ada`},
		{"shiny", "", "ada", "Shiny-Server-Credentials", `{"user":"ada","groups":[]}`},
		{"shiny", `{domain}\{name}`, `Zoë "😀"@corp.example`, "Shiny-Server-Credentials", `{"user":"CORP\\Zo\u00eb \"\ud83d\ude00\"","groups":[]}`},
		{"grafana-jwt", "", "ada", "X-JWT-Assertion", `{"aud":"bi","exp":1800000360,"iat":1800000000,"iss":"usher","sub":"ada"}`},
		{"qliksense", "", "ada@corp.example", "Authorization", `{"aud":"bi","exp":1800000360,"iat":1800000000,"iss":"usher","userDirectory":"CORP","userId":"ada"}`},
		{"qliksense", "", "ada", "Authorization", ""},
	} {
		w := writer(t, c.kind, c.template, func() time.Time { return at })
		if got := strings.Join(w.cfg.Headers, ","); got != c.header {
			t.Errorf("%s reads %s, want %s", c.kind, got, c.header)
		}
		got := string(w.Value([]byte(c.user), ""))
		token, bearer := strings.CutPrefix(got, "Bearer ")
		if w.cfg.product.token != nil && got != "" {
			if bearer != (c.kind == "qliksense") {
				t.Errorf("%s: Value = %q, want the prefix Bearer only for qliksense", c.kind, got)
			}
			got = claimsOf(t, token)
		}
		if got != c.want {
			t.Errorf("%s: Value(%s) = %s, want %s", c.kind, c.user, got, c.want)
		}
	}
}

// claimsOf returns the sorted claims of a token.
func claimsOf(t *testing.T, token string) string {
	t.Helper()
	parts := strings.Split(token, ".")
	if len(parts) != 3 {
		t.Fatalf("got %q, want a JWT of three parts", token)
	}
	var all map[string]any
	testkit.OK(t, json.Unmarshal(decode(t, parts[1]), &all))
	for name, v := range all {
		if f, ok := v.(float64); ok {
			all[name] = int64(f)
		}
	}
	b, err := json.Marshal(all)
	testkit.OK(t, err)
	return string(b)
}

func TestTokensVerifyAndAreRenewedAfterFiveMinutes(t *testing.T) {
	for _, kind := range []string{"grafana-jwt", "qliksense"} {
		synctest.Test(t, func(t *testing.T) {
			w := writer(t, kind, "", time.Now)
			_, text := w.PublicKeys()
			keys := publicKeys(t, kind, text)
			ada := func() string { return strings.TrimPrefix(string(w.Value([]byte("ada@corp.example"), "")), "Bearer ") }
			first := ada()
			if !signedBy(t, first, keys[0]) || signedBy(t, first, keys[1]) {
				t.Errorf("%s: the token verifies with the wrong keys, want only the first published key", kind)
			}
			if other := w.Value([]byte("eve@corp.example"), ""); strings.HasSuffix(string(other), first) {
				t.Error("ada and eve got the same token, want one each")
			}
			time.Sleep(renewAfter - time.Second)
			if ada() != first {
				t.Error("the token was renewed within five minutes, want it reused")
			}
			time.Sleep(time.Second)
			if ada() == first {
				t.Error("the token was reused after five minutes, want a new one")
			}
			var c claims
			testkit.OK(t, json.Unmarshal(decode(t, strings.Split(first, ".")[1]), &c))
			if left := time.Until(time.Unix(c.Expiry, 0)); left <= 0 || left > time.Minute {
				t.Errorf("the replaced token is valid for another %s, want up to a minute", left)
			}
		})
	}
}

func decode(t *testing.T, s string) []byte {
	t.Helper()
	b, err := base64.RawURLEncoding.DecodeString(s)
	testkit.OK(t, err)
	return b
}

// publicKeys parses the published keys as an engine would.
func publicKeys(t *testing.T, kind string, text []byte) []*rsa.PublicKey {
	t.Helper()
	var keys []*rsa.PublicKey
	if kind == "grafana-jwt" {
		var set struct{ Keys []map[string]string }
		testkit.OK(t, json.Unmarshal(text, &set))
		for _, k := range set.Keys {
			n, e := new(big.Int).SetBytes(decode(t, k["n"])), new(big.Int).SetBytes(decode(t, k["e"]))
			keys = append(keys, &rsa.PublicKey{N: n, E: int(e.Int64())})
		}
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		cert, err := x509.ParseCertificate(block.Bytes)
		testkit.OK(t, err)
		keys = append(keys, cert.PublicKey.(*rsa.PublicKey))
	}
	if len(keys) != 2 {
		t.Fatalf("%d keys are published, want 2:\n%s", len(keys), text)
	}
	return keys
}

func signedBy(t *testing.T, token string, key *rsa.PublicKey) bool {
	t.Helper()
	at := strings.LastIndexByte(token, '.')
	sum := sha256.Sum256([]byte(token[:at]))
	return rsa.VerifyPKCS1v15(key, crypto.SHA256, sum[:], decode(t, token[at+1:])) == nil
}

func TestNoTokenIsIssuedUntilAKeyExists(t *testing.T) {
	for _, keys := range []*Keys{nil, {}} {
		for _, kind := range []string{"grafana-jwt", "qliksense"} {
			w := writer(t, kind, "", time.Now)
			w.keys = func() *Keys { return keys }
			if v := w.Value([]byte("ada@corp.example"), ""); len(v) > 0 {
				t.Errorf("%s: Value without a key = %q, want nothing", kind, v)
			}
			if _, text := w.PublicKeys(); text != nil {
				t.Errorf("%s: PublicKeys without a key = %q, want nothing", kind, text)
			}
			w.keys = testKeys
			if v := w.Value([]byte("ada@corp.example"), ""); len(v) == 0 {
				t.Errorf("%s: Value with a key is empty, want a token", kind)
			}
		}
	}
}

// TestEveryNodeHasTheSameCertificate checks that certificates are deterministic, so that they can be fetched from any door.
func TestEveryNodeHasTheSameCertificate(t *testing.T) {
	der, err := NewKey()
	testkit.OK(t, err)
	a, errA := ParseCertified(der, 7)
	b, errB := ParseCertified(der, 7)
	if errA != nil || errB != nil {
		t.Fatalf("ParseCertified twice = %v and %v, want no error", errA, errB)
	}
	if diff := cmp.Diff(string(a.certificate), string(b.certificate)); diff != "" {
		t.Errorf("the certificates for one key differ (-first +second):\n%s", diff)
	}
}

func TestValueForACachedUserDoesNotAllocate(t *testing.T) {
	testtier.SkipUnderRace(t, "the race detector allocates")
	for kind := range products() {
		w := writer(t, kind, "", time.Now)
		name := []byte("ada@corp.example")
		w.Value(name, "")
		if n := testing.AllocsPerRun(100, func() { w.Value(name, "") }); n > 0 {
			t.Errorf("%s: Value made %v allocations, want 0", kind, n)
		}
	}
}

func TestCacheOfUsersIsBounded(t *testing.T) {
	w := writer(t, "grafana", "", time.Now)
	for i := range 2*maxUsers + 1 {
		w.Value([]byte{byte('a' + i%26), byte('a' + i/26%26), byte('a' + i/676%26), byte('a' + i/17576)}, "")
	}
	if len(w.written) > maxUsers {
		t.Errorf("%d users are cached, want at most %d", len(w.written), maxUsers)
	}
}

func TestNamingTemplateRewritesUserNames(t *testing.T) {
	domains := []string{"corp.example=CORP", "Sub.Corp.example = SUB"}
	for _, c := range []struct{ template, user, want string }{
		{"{user}", "ada@corp.example", "ada@corp.example"}, {"{user}", `CORP\ada`, `CORP\ada`}, {"{user}", "Zoë", "Zoë"},
		{`{domain}\{name}`, "ada@corp.example", `CORP\ada`},
		{`{domain}\{name}`, "ada@CORP.example", `CORP\ada`}, {`{domain}\{name}`, `CORP\ada`, `CORP\ada`},
		{`{domain}\{name}`, "ada@sub.corp.example", `SUB\ada`}, {`{domain}\{name}`, "ada@evil.example", `evil.example\ada`},
		{`{domain}\{name}`, "ada", ""}, {`{domain}\{name}`, "ada@", ""},
		{`{domain}\{name}`, "@corp.example", ""}, {`{domain}\{name}`, `\ada`, ""},
		{`{domain}\{name}`, "a@b@corp.example", `CORP\a@b`}, {`{domain}\{name}`, `CORP\ada@corp.example`, `CORP\ada@corp.example`},
		{`CORP\{name}`, "ada@corp.example", `CORP\ada`}, {`CORP\{name}`, "ada", `CORP\ada`},
		{"{name}", "{domain}@corp.example", "{domain}"}, {"{domain}/{name}", "{name}@{user}", "{user}/{name}"},
	} {
		n, err := ParseNaming(c.template, domains)
		if err != nil {
			t.Fatalf("ParseNaming(%q): %v", c.template, err)
		}
		if got := n.Name(c.user); got != c.want {
			t.Errorf("%s: %s is called %q, want %q", c.template, c.user, got, c.want)
		}
	}
	if got := (Naming{}).Name("ada"); got != "" {
		t.Errorf("Name without a template = %q, want nothing", got)
	}
}

func TestParseNamingRejectsInvalidTemplatesAndDomains(t *testing.T) {
	for _, template := range []string{"", "ada", "{domain}", "{mail}", "{user", "user}", "{user}\r\nX: y", "{{user}}", "{name}\xff"} {
		if _, err := ParseNaming(template, nil); err == nil {
			t.Errorf("ParseNaming(%q) succeeded, want an error", template)
		}
	}
	for _, domains := range [][]string{{"corp"}, {"=A"}, {"a="}, {"a=B", "A=C"}, {"a=B\nC"}} {
		if _, err := ParseNaming("{user}", domains); err == nil {
			t.Errorf("ParseNaming with the domains %q succeeded, want an error", domains)
		}
	}
}

func TestOnlyQlikSenseWebSocketsWithCookieAndCSRFTokenAreInASession(t *testing.T) {
	const token, session = "reloadUri=x&qlik-csrf-token=t", "X-Qlik-Session-bi=1"
	for _, c := range []struct {
		kind, query string
		cookies     []string
		want        bool
	}{
		{"qliksense", token, []string{"a=b; " + session}, true},
		{"qliksense", token, []string{"a=b", "X-Qlik-Session=1"}, true},
		{"qliksense", token, nil, false},
		{"qliksense", token, []string{"a=" + session}, false},
		{"qliksense", "reloadUri=qlik-csrf-token", []string{session}, false},
		{"grafana-jwt", token, []string{session}, false},
	} {
		if got := writer(t, c.kind, "", time.Now).cfg.InSession(c.query, c.cookies); got != c.want {
			t.Errorf("%s: InSession(%q, %q) = %t, want %t", c.kind, c.query, c.cookies, got, c.want)
		}
	}
}
