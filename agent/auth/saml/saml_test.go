package saml

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	dsig "github.com/russellhaering/goxmldsig"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/saml/samltest"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

const callback = "https://bi.example.com/usher/sign-in/callback"

// ours is the cluster's key. The tests share it because generating one is slow.
var ours = func() []byte {
	key, err := NewKey(time.Now())
	if err != nil {
		panic(err)
	}
	return key
}()

// federation is usher's side of SAML (here) together with a fake identity provider (there), in a synctest bubble.
type federation struct {
	*testing.T
	there *samltest.Provider
	here  *Provider
	down  bool
}

// RoundTrip passes the request to the fake provider.
func (s *federation) RoundTrip(r *http.Request) (*http.Response, error) {
	if s.down {
		return nil, errors.New("connection refused")
	}
	w := httptest.NewRecorder()
	s.there.ServeHTTP(w, r)
	return w.Result(), nil
}

var there = samltest.New("https://login.example.com")

func withFederation(t *testing.T, change func(*Config), f func(*federation)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &federation{T: t, there: &samltest.Provider{Address: there.Address, Key: there.Key, Certificate: there.Certificate}}
		cfg := Config{
			MetadataURL: s.there.Address + "/metadata", GroupsClaim: "groups", Allow: []string{account.Everybody},
			Key: ours, Client: &http.Client{Transport: s}, Now: time.Now,
		}
		if change != nil {
			change(&cfg)
		}
		s.here = New(cfg)
		f(s)
	})
}

// signIn performs one sign-in. answer may modify the provider's response.
func (s *federation) signIn(answer func(*samltest.Answer)) (*account.User, error) {
	s.Helper()
	return s.send("id-1", s.answer("id-1", answer))
}

func (s *federation) answer(id string, answer func(*samltest.Answer)) string {
	s.Helper()
	s.there.Answer = answer
	to, err := s.here.Address(context.Background(), callback, account.Login{State: "state", ID: id})
	testkit.OK(s, err)
	back, form, err := s.there.Form(to)
	testkit.OK(s, err)
	if back != callback || form.Get("RelayState") != "state" {
		s.Errorf("the form posts to %s with the state %q, want the callback and the same state", back, form.Get("RelayState"))
	}
	return form.Get("SAMLResponse")
}

func (s *federation) send(id, response string) (*account.User, error) {
	return s.here.Read(context.Background(), callback, response, account.Login{ID: id})
}

func kindOf(err error) account.Kind {
	var e *account.Error
	if !errors.As(err, &e) {
		return 99
	}
	return e.Kind
}

func TestValidResponsesSignTheUserIn(t *testing.T) {
	for name, answer := range map[string]func(*samltest.Answer){
		"the assertion is signed": nil,
		"the response is signed":  func(a *samltest.Answer) { a.SignResponse = true },
		"it is encrypted": func(a *samltest.Answer) {
			cert, _, err := readKey(ours)
			testkit.OK(t, err)
			a.EncryptFor = cert
		},
		"the clocks differ by a minute": func(a *samltest.Answer) {
			a.Issued, a.From, a.Until = a.Issued.Add(time.Minute), a.From.Add(time.Minute), a.Until.Add(time.Minute)
		},
		"by SHA-512": func(a *samltest.Answer) { a.Method = dsig.RSASHA512SignatureMethod },
	} {
		withFederation(t, nil, func(s *federation) {
			u, err := s.signIn(answer)
			want := &account.User{
				Subject: "ada", Name: "ada", Groups: []string{"finance", "sales"}, By: account.Everybody,
				Claims: map[string]string{"preferred_username": "ada"},
			}
			if diff := cmp.Diff(want, u); err != nil || diff != "" {
				t.Errorf("%s: signIn returned the error %v and this user (-want +got):\n%s", name, err, diff)
			}
		})
	}
}

// signed replaces what matches a pattern in the assertion, before the provider signs it.
func signed(pattern, replacement string) func(*samltest.Answer) {
	return func(a *samltest.Answer) {
		a.ChangeSigned = func(xml string) string { return regexp.MustCompile(pattern).ReplaceAllString(xml, replacement) }
	}
}

func withGroups(n int) func(*samltest.Answer) {
	return signed(`<[a-z:]*AttributeValue[^>]*>finance</[a-z:]*AttributeValue>`, strings.Repeat("$0", n))
}

func TestUserWithThousandsOfGroupsSignsIn(t *testing.T) {
	withFederation(t, nil, func(s *federation) {
		_, err := s.signIn(withGroups(3000))
		testkit.OK(t, err)
	})
}

func TestInvalidResponsesAreRejectedWithAReason(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	other := samltest.New("https://other.example.com")
	change := func(old, now string) func(*samltest.Answer) {
		return func(a *samltest.Answer) {
			a.Change = func(xml string) string {
				out := strings.Replace(xml, old, now, 1)
				if out == xml {
					t.Fatalf("no %s in %s", old, xml)
				}
				return out
			}
		}
	}
	for _, c := range []struct {
		name   string
		answer func(*samltest.Answer)
		kind   account.Kind
		want   string
	}{
		{"expired", func(a *samltest.Answer) { a.Until = a.Issued.Add(-4 * time.Minute) }, account.Unbelieved, "too old"},
		{"issued long ago", func(a *samltest.Answer) { a.Issued = a.Issued.Add(-2 * time.Minute) }, account.Unbelieved, "too old"},
		{"not yet valid", func(a *samltest.Answer) { a.From = a.From.Add(4 * time.Minute) }, account.Unbelieved, "the clock of"},
		{
			"for another application", func(a *samltest.Answer) { a.Audience = "https://wiki.example.com" }, account.Unreachable,
			"must be registered there as https://bi.example.com/usher/sign-in/metadata",
		},
		{"for another recipient", func(a *samltest.Answer) { a.Destination, a.Callback = a.Callback, "https://wiki.example.com" }, account.Unreachable, "for another address"},
		{"for another destination", func(a *samltest.Answer) { a.Destination = "https://wiki.example.com" }, account.Unreachable, "for another address"},
		{"to another request", func(a *samltest.Answer) { a.To = "id-2" }, account.Unbelieved, "another request"},
		{"to no request", func(a *samltest.Answer) { a.To = "" }, account.Unbelieved, "another request"},
		{"of another issuer", func(a *samltest.Answer) { a.Issuer = "https://other.example.com/metadata" }, account.Unreachable, "response is invalid"},
		{"unsigned", func(a *samltest.Answer) { a.Unsigned = true }, account.Unreachable, "response is invalid"},
		{"signed with another key", func(a *samltest.Answer) { a.Key, a.Certificate = other.Key, other.Certificate }, account.Unreachable, "not in its metadata"},
		{"signed with another key, named as ours", func(a *samltest.Answer) { a.Key = other.Key }, account.Unreachable, "not signed correctly"},
		{"signed after 1,010 groups", func(a *samltest.Answer) {
			withGroups(1010)(a)
			a.Change = func(xml string) string {
				return regexp.MustCompile(`(?s)(<ds:Signature.*</ds:Signature>)(.*)(</[a-z:]*Assertion>)`).ReplaceAllString(xml, "$2$1$3")
			}
		}, account.Unreachable, "send only the groups"},
		{"with 6,000 groups", withGroups(6000), account.Unreachable, "send only the groups"},
		{"by SHA-1", func(a *samltest.Answer) { a.Method = dsig.RSASHA1SignatureMethod }, account.Unreachable, "SHA-1"},
		{"changed after it was signed", change(">ada<", ">eve<"), account.Unreachable, "not signed correctly"},
		{
			"a group was added",
			change("<saml:AttributeValue>", "<saml:AttributeValue>admins</saml:AttributeValue><saml:AttributeValue>"),
			account.Unreachable, "not signed correctly",
		},
		{"the provider signs nobody in", func(a *samltest.Answer) { a.Status = "urn:oasis:names:tc:SAML:2.0:status:Responder" }, account.Refused, "Responder"},
		{
			"the provider says why it signs nobody in",
			change(`status:Success"/>`, `status:Responder"/><samlp:StatusMessage>not assigned</samlp:StatusMessage>`),
			account.Refused, "Responder: not assigned",
		},
		{"encrypted for somebody else", func(a *samltest.Answer) { a.EncryptFor = other.Certificate }, account.Unreachable, "for another key"},
		{"a DTD", change("<samlp:Response", `<!DOCTYPE a [<!ENTITY b "eve">]><samlp:Response`), account.Unreachable, "DTD"},
		{"an entity", change(">ada<", ">&b;<"), account.Unreachable, "entity"},
		{"huge", change("<samlp:Status>", strings.Repeat(" ", maxResponse)+"<samlp:Status>"), account.Unreachable, "larger than 256 KiB"},
		{"deep", change("<samlp:Status>", strings.Repeat("<a>", maxDepth)+strings.Repeat("</a>", maxDepth)+"<samlp:Status>"), account.Unreachable, "levels of nesting"},
		{"many elements", change("<samlp:Status>", strings.Repeat("<a/>", maxElements)+"<samlp:Status>"), account.Unreachable, "elements"},
		{"a comment in the name, which a signature does not cover", change(">ada<", ">a<!-- -->da<"), account.Unreachable, "comment"},
		{"a processing instruction", change("<samlp:Status>", "<?a b?><samlp:Status>"), account.Unreachable, "instruction"},
		{"a name that changes", func(a *samltest.Answer) { a.Format = transient }, account.NotAllowed, "transient NameID"},
		{"no name", func(a *samltest.Answer) { a.NameID = "" }, account.NotAllowed, "names no user"},
		{"no NameID", signed(`<saml:NameID.*</saml:NameID>`, ""), account.NotAllowed, "has no NameID"},
		{"no Subject", signed(`<saml:Subject>.*</saml:Subject>`, ""), account.Unreachable, "no Subject"},
		{"an issuer that is no entity", signed(`<saml:Issuer>`, `<saml:Issuer Format="`+transient+`">`), account.Unreachable, "Issuer Format"},
		{"a reserved namespace prefix", change("<samlp:Status>", `<samlp:Status xmlns:xmlns="urn:a">`), account.Unreachable, "reserved namespace"},
	} {
		withFederation(t, nil, func(s *federation) {
			u, err := s.signIn(c.answer)
			if u != nil || kindOf(err) != c.kind || !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("%s: signIn = %v, %v, want an error of kind %d with %q", c.name, u, err, c.kind, c.want)
			}
		})
	}
	withFederation(t, nil, func(s *federation) {
		for _, text := range []string{
			"", "%", base64.StdEncoding.EncodeToString([]byte("<a")), base64.StdEncoding.EncodeToString([]byte("<a/>")),
		} {
			if _, err := s.send("id-1", text); kindOf(err) != account.Unreachable {
				t.Errorf("Read(%q) = %v, want Unreachable", text, err)
			}
		}
	})
}

func TestFaultIsReportedOnlyWhileAllSignInsFail(t *testing.T) {
	withFederation(t, nil, func(s *federation) {
		want := func(when string, reported bool) {
			s.Helper()
			if got := s.here.Fault(); (got != "") != reported {
				s.Errorf("%s: Fault = %q, want a fault: %t", when, got, reported)
			}
		}
		begin := func(ctx context.Context, fails bool) {
			s.Helper()
			if _, err := s.here.Address(ctx, callback, account.Login{ID: "id-1"}); (err != nil) != fails {
				s.Fatalf("got %v, want a failure: %t", err, fails)
			}
		}
		s.down = true
		gone, cancel := context.WithCancel(s.Context())
		cancel()
		begin(gone, true)
		want("the browser has left", false)
		begin(s.Context(), true)
		want("no metadata", true)
		time.Sleep(account.FaultLife) // Let the fault expire, in fake time.
		want("nobody has tried since", false)

		begin(s.Context(), true)
		s.down = false
		time.Sleep(time.Minute)
		begin(s.Context(), false)
		want("the provider is back", false)

		s.down = true
		time.Sleep(time.Hour)
		begin(s.Context(), false)
		want("older metadata still works", false)
		if _, err := s.signIn(func(a *samltest.Answer) { a.Unsigned = true }); err == nil {
			s.Error("an unsigned response was accepted")
		}
		want("a forged response", false)
	})
}

func TestResponseCannotBeReplayed(t *testing.T) {
	withFederation(t, nil, func(s *federation) {
		text := s.answer("id-1", nil)
		_, err := s.send("id-1", text)
		testkit.OK(t, err)
		if _, err := s.send("id-1", text); kindOf(err) != account.Unbelieved || !strings.Contains(err.Error(), "already been used") {
			t.Errorf("Read of a used response = %v, want it rejected as already used", err)
		}
	})
}

var (
	assertions = regexp.MustCompile(`(?s)<saml:Assertion.*</saml:Assertion>`)
	signatures = regexp.MustCompile(`(?s)<ds:Signature.*</ds:Signature>`)
	ids        = regexp.MustCompile(` ID="([^"]*)"`)
)

// wrapped returns the known signature wrapping attacks, which hide the signed element and add a forged one (Somorovsky et al., On
// Breaking SAML, 2012; CVE-2022-41912).
func wrapped() map[string]func(xml string) string {
	parts := func(xml string) (good, evil string) {
		good = assertions.FindString(xml)
		evil = strings.Replace(signatures.ReplaceAllString(good, ""), ">ada<", ">eve<", 1)
		return good, evil
	}
	otherID := func(xml string) string { return ids.ReplaceAllString(xml, ` ID="evil"`) }
	return map[string]func(string) string{
		"before": func(xml string) string {
			good, evil := parts(xml)
			return strings.Replace(xml, good, otherID(evil)+good, 1)
		},
		"after": func(xml string) string {
			good, evil := parts(xml)
			return strings.Replace(xml, good, good+otherID(evil), 1)
		},
		"before, by the same ID": func(xml string) string {
			good, evil := parts(xml)
			return strings.Replace(xml, good, evil+good, 1)
		},
		"around": func(xml string) string {
			good, evil := parts(xml)
			return strings.Replace(xml, good, strings.Replace(otherID(evil), "</saml:Assertion>", good+"</saml:Assertion>", 1), 1)
		},
		"around, with its signature": func(xml string) string {
			good, evil := parts(xml)
			signature := signatures.FindString(good)
			inner := strings.Replace(good, signature, "", 1)
			return strings.Replace(xml, good,
				strings.Replace(otherID(evil), "</saml:Assertion>", signature+inner+"</saml:Assertion>", 1), 1)
		},
		"in the signature": func(xml string) string {
			good, evil := parts(xml)
			signature := signatures.FindString(good)
			inner := strings.Replace(good, signature, "", 1)
			return strings.Replace(xml, good, strings.Replace(otherID(evil), "<saml:Subject>",
				strings.Replace(signature, "</ds:Signature>", "<ds:Object>"+inner+"</ds:Object></ds:Signature>", 1)+"<saml:Subject>", 1), 1)
		},
		"in extensions": func(xml string) string {
			good, evil := parts(xml)
			return strings.Replace(strings.Replace(xml, good, otherID(evil), 1), "<samlp:Status>",
				"<samlp:Extensions>"+good+"</samlp:Extensions><samlp:Status>", 1)
		},
		"the whole response in another": func(xml string) string {
			_, evil := parts(xml)
			outer := strings.Replace(otherID(assertions.ReplaceAllString(signatures.ReplaceAllString(xml, ""), "")),
				"</samlp:Response>", "", 1)
			return outer + "<samlp:Extensions>" + xml + "</samlp:Extensions>" + otherID(evil) + "</samlp:Response>"
		},
	}
}

// TestSignatureWrappingCannotChangeTheUser checks that both check and the SAML library accept only the user in the signed assertion.
func TestSignatureWrappingCannotChangeTheUser(t *testing.T) {
	for name, wrap := range wrapped() {
		for _, whole := range []bool{false, true} {
			withFederation(t, nil, func(s *federation) {
				text := s.answer("id-1", func(a *samltest.Answer) { a.SignResponse, a.Change = whole, wrap })
				if u, err := s.send("id-1", text); err == nil || !whole && !strings.Contains(err.Error(), "more than one") {
					t.Errorf("%s, whole %t: Read = %v, %v, want it rejected", name, whole, u, err)
				}
				xml, err := base64.StdEncoding.DecodeString(text)
				testkit.OK(t, err)
				m, err := s.here.known(context.Background())
				testkit.OK(t, err)
				service, err := s.here.service(m, callback)
				testkit.OK(t, err)
				if a, err := service.ParseXMLResponse(xml, []string{"id-1"}, service.AcsURL); err == nil &&
					a.Subject.NameID.Value != "ada" {
					t.Errorf("%s: the library read the user %s, want ada or an error", name, a.Subject.NameID.Value)
				}
			})
		}
	}
}

// TestEncryptedSignatureWrappingCannotChangeTheUser repeats the attacks inside an encrypted assertion, which anyone can create and
// check cannot inspect.
func TestEncryptedSignatureWrappingCannotChangeTheUser(t *testing.T) {
	cert, _, err := readKey(ours)
	testkit.OK(t, err)
	changes := wrapped()
	changes["a comment in the name"] = func(xml string) string { return strings.Replace(xml, ">ada<", ">a<!-- -->da<", 1) }
	changes["unsigned"] = func(xml string) string {
		return strings.Replace(signatures.ReplaceAllString(xml, ""), ">ada<", ">eve<", 1)
	}
	for name, change := range changes {
		withFederation(t, nil, func(s *federation) {
			if u, err := s.signIn(func(a *samltest.Answer) { a.EncryptFor, a.ChangeInside = cert, change }); err == nil && u.Name != "ada" {
				t.Errorf("%s: signed in %s, want ada or an error", name, u.Name)
			}
		})
	}
}

func TestAttributesMatchByFullNameOrLastSegment(t *testing.T) {
	const claims = "http://schemas.microsoft.com/ws/2008/06/identity/claims/"
	answer := func(a *samltest.Answer) {
		a.Attributes = [][2]string{
			{"upn", "ada@corp.example"}, {claims + "groups", "a"}, {claims + "groups", "b"}, {"x/twice", "1"},
			{"y/twice", "2"}, {"mail", "ada@corp.example"},
		}
	}
	for _, c := range []struct {
		name, groups, allow, wantName, want string
		wantGroups                          []string
	}{
		{"upn", "groups", "group:b", "ada@corp.example", "", []string{"a", "b"}},
		{"upn", claims + "groups", "group:b", "ada@corp.example", "", []string{"a", "b"}},
		{"", "", "everybody", "ada", "", nil},
		{"none", "", "everybody", "", `no attribute "none"`, nil},
		{"groups", "", "everybody", "", "with a single value", nil},
		{"twice", "", "everybody", "", "with a single value", nil},
		{"", "groups", "group:c", "", "not allowed to sign in", nil},
		{"", "", "group:a", "", "not allowed to sign in", nil},
	} {
		withFederation(t, func(cfg *Config) {
			cfg.NameClaim, cfg.GroupsClaim, cfg.Allow = c.name, c.groups, []string{c.allow}
		}, func(s *federation) {
			u, err := s.signIn(answer)
			switch {
			case c.want != "" && (kindOf(err) != account.NotAllowed || !strings.Contains(err.Error(), c.want)):
				t.Errorf("%+v: signIn = %v, want NotAllowed with %q", c, err, c.want)
			case c.want == "" && (err != nil || u.Name != c.wantName || !slices.Equal(u.Groups, c.wantGroups) ||
				u.Subject != "ada" || u.Claims["email"] != "ada@corp.example"):
				t.Errorf("%+v: signIn = %+v, %v, want %s in %q", c, u, err, c.wantName, c.wantGroups)
			}
			if last := s.here.LastAnswer(); last == nil || len(last.Attributes) != 5 || (last.Problem != "") != (err != nil) {
				t.Errorf("%+v: LastAnswer = %+v, want 5 attributes, and a problem only after a failure", c, last)
			}
		})
	}
}

// TestNewProviderKeyIsAcceptedAfterAMinute checks that a new key is accepted a minute after it appears in the metadata, and that known
// keys stay valid while the metadata is unreachable.
func TestNewProviderKeyIsAcceptedAfterAMinute(t *testing.T) {
	withFederation(t, nil, func(s *federation) {
		_, err := s.signIn(nil)
		testkit.OK(t, err)
		s.there.NewKey()
		if _, err := s.signIn(nil); kindOf(err) != account.Unreachable || !strings.Contains(err.Error(), "not in its metadata") {
			t.Errorf("signIn right after the key changed = %v, want Unreachable with \"not in its metadata\"", err)
		}
		time.Sleep(time.Minute)
		if _, err := s.signIn(nil); err != nil {
			t.Errorf("signIn a minute after the key changed: %v", err)
		}
		s.down = true
		time.Sleep(time.Hour)
		if _, err := s.signIn(nil); err != nil {
			t.Errorf("signIn while the metadata is unreachable: %v", err)
		}
		if _, err := s.here.AddressSoon(context.Background(), callback, account.Login{ID: "id-1"}); kindOf(err) != account.Unreachable {
			t.Errorf("AddressSoon while the provider is down = %v, want Unreachable", err)
		}
	})
}

func TestRequestsAreSignedIfTheProviderRequiresIt(t *testing.T) {
	withFederation(t, nil, func(s *federation) {
		own := func() string {
			b, err := s.here.OwnMetadata(context.Background(), callback)
			testkit.OK(t, err)
			return string(b)
		}
		if _, err := s.signIn(nil); err != nil || s.there.Request.Get("Signature") != "" ||
			strings.Contains(own(), `AuthnRequestsSigned="true"`) {
			t.Errorf("signIn = %v with the request %v, want success, and no signing in the request or the metadata", err, s.there.Request)
		}
		cert, _, err := readKey(ours)
		testkit.OK(t, err)
		s.there.WantsSigned, s.there.Site = true, cert
		time.Sleep(time.Minute)
		if _, err := s.signIn(nil); err != nil {
			t.Error(err)
		}
		for _, want := range []string{
			`AuthnRequestsSigned="true"`, `entityID="https://bi.example.com/usher/sign-in/metadata"`, callback,
			base64.StdEncoding.EncodeToString(cert.Raw), "HTTP-POST", `use="signing"`, `use="encryption"`,
		} {
			if !strings.Contains(own(), want) {
				t.Errorf("the metadata lacks %s:\n%s", want, own())
			}
		}
		for _, no := range []string{"validUntil", "Artifact"} {
			if strings.Contains(own(), no) {
				t.Errorf("the metadata contains %s, want it left out:\n%s", no, own())
			}
		}
	})
}

func TestShortenKeepsOneProviderAndRejectsBadMetadata(t *testing.T) {
	good := there.Metadata()
	short, id, err := Shorten(good, "")
	if err != nil || id != there.Address+"/metadata" {
		t.Fatalf("Shorten = %s, %q, %v, want the provider's entity ID", short, id, err)
	}
	if again, _, err := Shorten(short, id); err != nil || again != short {
		t.Errorf("Shorten of its own result returned %v and %s, want it unchanged", err, again)
	}
	body := good[strings.Index(good, "<md:"):]
	both := `<md:EntitiesDescriptor xmlns:md="urn:oasis:names:tc:SAML:2.0:metadata">` + body +
		strings.Replace(body, there.Address+"/metadata", "other", 1) + "</md:EntitiesDescriptor>"
	if _, id, err := Shorten(both, "other"); err != nil || id != "other" {
		t.Errorf("Shorten of two providers = %q, %v, want the chosen one, other", id, err)
	}
	for want, text := range map[string]string{
		"2 providers": both, "no identity provider": "<a/>", "DTD": "<!DOCTYPE a>" + body, "not valid XML": "<a",
		"larger than 1024 KiB":            strings.Repeat(" ", MaxMetadata) + body,
		"neither https":                   strings.Replace(good, there.Address+"/sign-in", "http://login.example.com", 1),
		"no readable signing certificate": strings.ReplaceAll(good, `use="signing"`, `use="encryption"`),
		"HTTP-Redirect":                   strings.ReplaceAll(good, "HTTP-Redirect", "SOAP"),
		"levels of nesting":               strings.Repeat("<a>", maxDepth+1) + strings.Repeat("</a>", maxDepth+1),
	} {
		if _, _, err := Shorten(text, ""); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Shorten = %v, want an error with %q", err, want)
		}
	}
}

func TestCheckRejectsInvalidConfigurations(t *testing.T) {
	for _, c := range []struct {
		url, file, allow, want string
	}{
		{"https://login.example.com/metadata?appid=1", "", "group:a", ""}, {"", there.Metadata(), "everybody", ""},
		{"http://127.0.0.1:8080/metadata", "", "everybody", ""},
		{"", "", "everybody", "a metadata file or a metadata URL"},
		{"https://a", there.Metadata(), "everybody", "a metadata file or a metadata URL"},
		{"http://login.example.com", "", "everybody", "must use https"},
		{"login", "", "everybody", "not a valid metadata URL"}, {"", "<a/>", "everybody", "no identity provider"},
		{"https://a", "", "domain:a", "e-mail"}, {"https://a", "", "ada", "not a valid allow entry"},
	} {
		err := Check(Config{MetadataURL: c.url, Metadata: c.file, Allow: []string{c.allow}})
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("Check(%+v) = %v, want the error %q", c, err, c.want)
		}
	}
}

// FuzzRead checks that no input signs in a user for whom the provider has not signed an assertion.
func FuzzRead(f *testing.F) {
	p := New(Config{
		Metadata: there.Metadata(), Allow: []string{account.Everybody}, Key: ours,
		Client: &http.Client{Transport: &federation{down: true}}, Now: time.Now,
	})
	for _, whole := range []bool{false, true} {
		there.Answer = func(a *samltest.Answer) { a.SignResponse = whole }
		to, err := p.Address(context.Background(), callback, account.Login{ID: "id-1"})
		testkit.OK(f, err)
		_, form, err := there.Form(to)
		testkit.OK(f, err)
		text, err := base64.StdEncoding.DecodeString(form.Get("SAMLResponse"))
		testkit.OK(f, err)
		f.Add(string(text))
		for _, wrap := range wrapped() {
			f.Add(wrap(string(text)))
		}
	}
	there.Answer = nil
	f.Fuzz(func(t *testing.T, xml string) {
		u, err := p.Read(context.Background(), callback, base64.StdEncoding.EncodeToString([]byte(xml)), account.Login{ID: "id-1"})
		if err == nil && u.Name != "ada" {
			t.Errorf("Read signed in %+v, want ada or an error, for %s", u, xml)
		}
	})
}

func fromFile(c *Config) { c.MetadataURL, c.Metadata = "", there.Metadata() }

// wantRecheck waits until the cached probe of the provider has expired. It then checks whether a signed-in user would be sent to the
// provider for a recheck.
func (s *federation) wantRecheck(when string, want bool) {
	s.Helper()
	time.Sleep(2 * time.Minute)
	if _, err := s.here.AddressSoon(s.Context(), callback, account.Login{ID: "id-2"}); (err == nil) != want {
		s.Errorf("%s: AddressSoon = %v, want a recheck: %t", when, err, want)
	}
}

func TestRecheckIsSkippedWhileProviderIsDown(t *testing.T) {
	elsewhere := func(c *Config) { c.MetadataURL = "https://federation.example.com/metadata" }
	for _, source := range []func(*Config){fromFile, elsewhere} {
		withFederation(t, source, func(s *federation) {
			_, err := s.signIn(nil)
			testkit.OK(t, err)
			s.down = true
			s.wantRecheck("connections are refused", false)
			s.down = false
			s.wantRecheck("it is back", true)
			for status, up := range map[int]bool{
				http.StatusBadGateway: false, http.StatusServiceUnavailable: false, http.StatusInternalServerError: true,
			} {
				s.there.Serve = func(w http.ResponseWriter, r *http.Request) bool {
					if strings.HasPrefix(r.Host, "login.") {
						w.WriteHeader(status)
						return true
					}
					return false
				}
				s.wantRecheck(http.StatusText(status), up)
			}
		})
	}
}

func TestRecheckRunsIfOnlyBrowsersReachTheProvider(t *testing.T) {
	withFederation(t, fromFile, func(s *federation) {
		s.down = true
		s.wantRecheck("nothing shows that it is up", false)
		_, err := s.signIn(nil)
		testkit.OK(t, err)
		s.wantRecheck("a browser has reached it", true)
	})
}
