package projection

import (
	"bytes"
	"context"
	"crypto/hmac"
	crand "crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/auth/kerberos"
	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

const testNode = peer.ID("aaaaaaaaaaaaaaaa")

// fakeAgent is a replicated state with everything that a projection needs around it. It has no network.
type fakeAgent struct {
	awaitBoot    uint64
	startedEmpty bool

	t        *testing.T
	rng      *rand.Rand
	state    *fsm.FSM
	now      time.Time
	sealKey  pki.SealKey
	dataKeys []pki.DataKey // the key with ID n is at index n-1
	withheld bool          // the node has no usable copy of the newest data key yet
	delay    time.Duration // how long a connection attempt takes to fail; only for tests in fake time
	probes   []string
	serial   uint64
	history  []string
}

func newFakeAgent(t *testing.T, seed uint64) *fakeAgent {
	t.Helper()
	w := &fakeAgent{
		t: t, rng: rand.New(rand.NewPCG(seed, 0)), state: fsm.New(fsm.Options{}), now: time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC),
	}
	w.sealKey = must(pki.NewSealKey(crand.Reader))
	w.probes = []string{"Ada", "shiny", "Bearer " + signedToken(0), signedToken(1)}
	w.mustApply(&fsm.InitCluster{UUID: "1", Name: "test", Node: fsm.Node{
		ID: testNode, Name: "n1", Class: peer.ClassServer, Weight: peer.DefaultWeight,
		Addr: "10.0.0.1:14747", FeatureLevel: fsm.FeatureLevel,
		Engines: []string{"builtin", "shiny"},
	}})
	w.dataKeys = []pki.DataKey{must(pki.NewDataKey(crand.Reader))}
	w.mustApply(w.wrapNewest())
	return w
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (w *fakeAgent) View() fsm.View { return w.state.View() }

func (w *fakeAgent) Apply(_ context.Context, p fsm.Proposal) (fsm.Result, error) {
	w.serial++
	item := fsm.Item{Command: must(fsm.Encode(p.Command))}
	binary.BigEndian.PutUint64(item.ID[:], w.serial)
	result := must(w.state.Apply(must(fsm.EncodeEntry(fsm.Entry{Now: fsm.StampOf(w.now), Items: []fsm.Item{item}}))))[0]
	return result, result.Err()
}

func (w *fakeAgent) mustApply(commands ...fsm.Command) {
	w.t.Helper()
	for _, c := range commands {
		if _, err := w.Apply(w.t.Context(), fsm.Proposal{Command: c}); err != nil {
			w.t.Fatalf("Apply(%T) = %v, want success", c, err)
		}
	}
}

func (w *fakeAgent) Peers() []peer.Peer {
	engines := []peer.EngineLoad{{Name: "builtin", Documents: []string{"Sales"}}, {Name: "shiny", Documents: []string{"Plan"}}}
	return []peer.Peer{{ID: testNode, Status: peer.StatusAlive, Load: peer.Load{Engines: engines}}}
}

func (w *fakeAgent) Subscribe() (<-chan struct{}, func()) { return nil, func() {} }

var errNoNetwork = errors.New("this test has no network")

func (w *fakeAgent) DialContext(context.Context, string, string) (net.Conn, error) {
	time.Sleep(w.delay)
	return nil, errNoNetwork
}

func (w *fakeAgent) LookupHost(context.Context, string) ([]string, error) {
	time.Sleep(w.delay)
	return nil, errNoNetwork
}

// start builds a projection as a starting agent does. The projection begins with the view in the argument first, and then gets the
// live state.
func (w *fakeAgent) start(first fsm.View) *Projection {
	secrets, log := vault.New(testNode, w.sealKey), zerolog.Nop()
	var engines []*engine.Engine
	for _, name := range []string{"builtin", "shiny"} {
		options := engine.Options{Dial: w.DialContext, Now: func() time.Time { return time.Unix(0, 0) }}
		engines = append(engines, must(engine.New(must(engine.ParseFlag(name+"=http://127.0.0.1:1")), options)))
	}
	p := New(Config{
		Node: node.New(testNode, first, func() time.Time { return w.now }, log), Gossip: w,
		Leader: func() peer.ID { return testNode }, AwaitBoot: w.awaitBoot, OwnState: !w.startedEmpty,
		Port: new(transport.Port), Egress: egress.New(w), Vault: secrets, Engines: engines, Level: logs.NewLevel(zerolog.InfoLevel),
		Ring: vault.NewRing(secrets, vault.CookieKeyPrefix, log), PassRing: vault.NewRing(secrets, vault.PassKeyPrefix, log),
	})
	p.UseState(w)
	return p
}

// describe returns the configuration in force as lines of text.
func (w *fakeAgent) describe(p *Projection, withSignOuts bool) []string {
	d := &dumper{probes: w.probes, seen: map[visited]string{}, skip: map[string]bool{
		// These fields are the inputs of the configuration, and the caches' own bookkeeping.
		"Projection.Node": true, "Projection.gossip": true, "Projection.vault": true, "Projection.inputs": true,
		"Projection.opened": true, "Ring.vault": true, "Guard.nw": true, "Guard.known": true,
		// This field is a rate limit, which the dumper's probe calls trigger.
		"KeyStore.lastMissing": true,
		// Lists are built on demand; they are requested below.
		"Projection.portal": true,
		// Nil and empty key sets are equivalent. The keys are covered through the identity headers for engines.
		"Projection.assertionKeys": true,
		// After the last provider is gone, a running agent keeps its sign-outs to end the sessions that are still open.
		"Projection.signOuts": !withSignOuts,
	}}
	d.dump("projection", reflect.ValueOf(p))
	d.dump("portal", reflect.ValueOf(p.PortalDocuments()))
	for _, document := range []string{"Sales", "sales", "Plan"} {
		allowed, by := p.Narrow(balancer.FilterRequest{Document: document}, p.Directory().Engines)
		d.line("engines for "+document, fmt.Sprint(len(allowed), by))
	}
	// Leave out the notice that an earlier request has raised, because a fresh agent has not received that request.
	d.line("notices", slices.DeleteFunc(p.Notices.List(w.now), func(n string) bool { return strings.Contains(n, "is not of the form") }))
	return d.lines
}

// checkAgainstFreshStart fails if the running projection differs from one that is built now.
func (w *fakeAgent) checkAgainstFreshStart(running *Projection) {
	w.t.Helper()
	fresh := w.start(w.View())
	got, want := w.describe(running, fresh.SignOuts() != nil), w.describe(fresh, fresh.SignOuts() != nil)
	if slices.Equal(got, want) {
		return
	}
	only := func(a, b []string) string {
		a = slices.DeleteFunc(slices.Clone(a), func(line string) bool { return slices.Contains(b, line) })
		return strings.Join(a[:min(len(a), 6)], "\n")
	}
	w.t.Fatalf("the running agent differs from a fresh one, want them equal, after\n%s\nonly running:\n%s\nonly fresh:\n%s",
		strings.Join(w.history[max(0, len(w.history)-5):], "\n"), only(got, want), only(want, got))
}

// This test applies random sequences of changes to a running agent, and compares its configuration with that of an agent that is
// newly started from the same state. A difference means that a cache has missed a change of one of its inputs.
func TestRunningAgentHasTheSameConfigurationAsANewlyStartedOne(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for seed := range uint64(testtier.Size(4, 20)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			w := newFakeAgent(t, seed)
			running := w.start(w.View())
			// It takes several random changes until users can sign in, so half of the runs begin with sign-in configured.
			if seed%2 == 1 {
				w.mustApply(corp, &fsm.SetSetting{Key: signInProvider, Value: "corp"},
					&fsm.SetSetting{Key: signInURL, Value: "https://bi.example"},
					&fsm.SetSetting{Key: "user.source", Value: "sign-in"}, &fsm.SetSetting{Key: "engine.identity", Value: "grafana-jwt"})
			}
			for range testtier.Size(40, 200) {
				for range 1 + w.rng.IntN(4) { // Make several changes per step, because Run may see several at once.
					w.change(running)
				}
				// Let more than five minutes pass, because the tokens for engines are reused for that long.
				w.now = w.now.Add(pick(w, 6*time.Minute, 70*time.Minute))
				var saved bytes.Buffer
				switch w.rng.IntN(30) {
				case 0:
					w.history = append(w.history, "a snapshot from the leader")
					must(must(w.state.Snapshot()).WriteTo(&saved))
					must(0, w.state.Restore(&saved))
				case 1:
					w.history = append(w.history, "a restart from the state cache")
					must(0, w.View().WriteCache(&saved))
					running = w.start(must(fsm.ReadCache(&saved)))
				}
				running.refresh(w.View())
				w.checkAgainstFreshStart(running)
			}
		})
	}
}

// TestCachesFollowProviderAndKeyChanges runs sequences that are too specific for the random test to find with few seeds.
func TestCachesFollowProviderAndKeyChanges(t *testing.T) {
	set := func(key, value string) fsm.Command { return &fsm.SetSetting{Key: key, Value: value} }
	for name, steps := range map[string]func(*fakeAgent) []fsm.Command{
		"another provider is selected": func(*fakeAgent) []fsm.Command {
			own := fsm.Provider{Name: "own", Kind: fsm.ProviderLocal, Allow: []string{"everybody"}}
			return []fsm.Command{
				corp, set(signInURL, "https://bi.example"), set(signInProvider, "corp"),
				&fsm.PutProvider{Provider: own}, set(signInProvider, "own"),
				&fsm.RemoveProvider{Name: "corp"},
			}
		},
		"a new secret arrives before its data key": func(w *fakeAgent) []fsm.Command {
			return []fsm.Command{w.tokenSecret(0), w.nextDataKey(), w.tokenSecret(1), w.nextDataKey()}
		},
		"the key that signs for engines is replaced": func(w *fakeAgent) []fsm.Command {
			return []fsm.Command{
				set("engine.identity", "grafana-jwt"), w.putSecret(vault.AssertionKeyPrefix+"0001", signingKeys()[0]),
				w.putSecret(vault.AssertionKeyPrefix+"0002", signingKeys()[1]), &fsm.RemoveSecret{Name: vault.AssertionKeyPrefix + "0001"},
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newFakeAgent(t, 0)
			running := w.start(w.View())
			for _, c := range steps(w) {
				w.mustApply(c)
				running.refresh(w.View())
				w.checkAgainstFreshStart(running)
			}
		})
	}
}

func pick[T any](w *fakeAgent, from ...T) T { return from[w.rng.IntN(len(from))] }

// change applies one random command that the admin API and the state both accept.
func (w *fakeAgent) change(p *Projection) {
	for {
		c, err := w.command(), error(nil)
		switch c := c.(type) {
		case *fsm.SetSetting:
			err = p.ValidateSetting(c.Key, c.Value)
		case *fsm.PutApplication:
			err = p.ValidateApplication(&c.Application)
		}
		if err != nil {
			continue
		}
		if _, err := w.Apply(w.t.Context(), fsm.Proposal{Command: c}); err == nil {
			w.history = append(w.history, fmt.Sprintf("%T %.200s", c, fmt.Sprintf("%+v", c)))
			return
		}
	}
}

func (w *fakeAgent) command() fsm.Command {
	application, group := pick(w, "wiki", "blog"), pick(w, "finance", "Board")
	name, provider := pick(w, "a", "b"), pick(w, "corp", "own")
	return pick(w,
		w.anySetting, w.anySetting, w.cachedSetting, w.cachedSetting, w.cachedSetting, w.provider, w.application,
		w.ringKey, w.nextDataKey, w.userToken,
		func() fsm.Command { return &fsm.SetSetting{Key: signInProvider, Value: provider} },
		func() fsm.Command { return &fsm.UnsetSetting{Key: pick(w, append(cachedSettings(), userSecret)...)} },
		func() fsm.Command { return w.tokenSecret(w.rng.IntN(2)) },
		func() fsm.Command {
			return &fsm.PutGrant{Grant: fsm.Grant{
				Name: name, Application: pick(w, "", application), Document: pick(w, "Sales*", "plan"),
				To: []string{pick(w, "group:"+group, "user:Ada", "anyone")},
			}}
		},
		func() fsm.Command {
			return &fsm.PutRule{Rule: fsm.Rule{
				Name: name, Resource: pick(w, "Sales", "*"), Condition: pick(w, "true", `engine.name == "shiny"`),
				Action: pick(w, fsm.RuleOpen, fsm.RuleRun),
			}}
		},
		func() fsm.Command {
			return pick[fsm.Command](w, &fsm.RemoveProvider{Name: provider}, &fsm.RemoveApplication{Name: application},
				&fsm.RemoveGrant{Name: name}, &fsm.RemoveRule{Name: name})
		},
		func() fsm.Command {
			return pick[fsm.Command](w,
				&fsm.PutSeatGroup{Group: strings.ToLower(group), Seats: pick(w, true, false)}, &fsm.SignOutUser{User: "Ada"},
				&fsm.EndPass{User: "ben", Pass: w.serial}, &fsm.LogOut{Of: w.serial})
		},
	)()
}

// sampleTexts returns values for settings whose type does not tell which are valid.
func sampleTexts() map[string][]string {
	return map[string][]string{
		signInProvider: {"corp", "own"}, signInURL: {"https://bi.example", "https://login.example"},
		signInHosts:  {"a.example", "*.b.example"},
		signInFrames: {"https://intranet.example", "https://shop.example"}, signInConsoles: {"https://bi1.example", "https://bi2.example"},
		"sign_in.roles": {"group:finance=admin", "group:ops=viewer"}, forwardURL: {"https://auth.example/a", "https://auth.example/b"},
		"user.jwt_keys": {"https://keys.example/a", "https://keys.example/b"}, "user.jwt_algorithms": {"HS256", "HS256,RS256"},
		"user.jwt_issuer": {"corp"}, "user.jwt_audience": {"bi"}, "door.document_patterns": {"/doc/{document}", "?document={document}"},
		"session.max_life_by_document": {"Ada*=5m"}, "engine.health_probe": {"tcp", "/ready"}, "door.own_path": {"/gate/"},
		"engine.load_metric": {"busy / 4"}, "engine.documents_metric": {"loaded by name"}, "engine.metrics_path": {"/stats"},
	}
}

// cachedSettings returns the settings from which the projection builds objects that it keeps when other settings change.
func cachedSettings() []string {
	return []string{
		signInProvider, signInURL, signInHosts, forwardURL, egress.Setting, "user.source", "user.ignore_case",
		"user.jwt_keys", "user.jwt_algorithms",
		"document.ignore_case", "sign_in.access", "sign_in.jwt", "sign_in.roles", "engine.identity",
		"engine.health_probe", "portal.enabled", "log.level",
	}
}

// anySetting draws from the schema, so it covers settings that are added later.
func (w *fakeAgent) anySetting() fsm.Command { return w.setting(pick(w, fsm.Schema()...).Key) }

func (w *fakeAgent) cachedSetting() fsm.Command { return w.setting(pick(w, cachedSettings()...)) }

func (w *fakeAgent) setting(key string) *fsm.SetSetting {
	spec, _ := fsm.SchemaOf(key)
	values := sampleTexts()[key]
	switch {
	case values != nil:
	case spec.Type == fsm.TypeEnum:
		values = spec.Values
	case spec.Type == fsm.TypeBool:
		values = []string{"true", "false"}
	case spec.Type == fsm.TypeDuration:
		values = []string{time.Duration(spec.Min).String(), time.Duration(spec.Max).String()}
	case spec.Type == fsm.TypeInt:
		values = []string{strconv.FormatInt(spec.Min, 10), strconv.FormatInt(spec.Max, 10)}
	default:
		values = []string{spec.Default, "10.0.0.0/8", "10.0.0.0/24", "X-Sample", "sample.example"}
	}
	return &fsm.SetSetting{Key: key, Value: pick(w, values...)}
}

func (w *fakeAgent) provider() fsm.Command {
	name, host := pick(w, "corp", "own"), pick(w, "one.example", "two.example")
	c := &fsm.PutProvider{Provider: pick(w,
		fsm.Provider{Kind: fsm.ProviderLocal},
		fsm.Provider{Issuer: "https://" + host, ClientID: "usher", NameClaim: "sub"},
		fsm.Provider{Kind: fsm.ProviderSAML, Metadata: fsm.Metadata{URL: "https://" + host}},
		fsm.Provider{Kind: fsm.ProviderLDAP, Directory: fsm.Directory{URLs: []string{"ldaps://" + host}, BindName: "usher"}},
	)}
	c.Provider.Name, c.Provider.Allow = name, []string{pick(w, "everybody", "group:finance")}
	if pick(w, true, false) {
		c.KeyID, c.Sealed = w.seal(fsm.ProviderSecret(name), fmt.Append(nil, "secret ", w.serial))
	}
	if c.Provider.Kind == fsm.ProviderLDAP && pick(w, true, false) {
		keys := kerberos.Keys{{Realm: "CORP.EXAMPLE", Type: 18, Secret: fmt.Appendf(nil, "%32d", w.serial)}}
		c.KeytabKeyID, c.Keytab = w.seal(fsm.ProviderKeytab(name), must(keys.Encode()))
	}
	return c
}

func (w *fakeAgent) application() fsm.Command {
	name := pick(w, "wiki", "blog")
	a := fsm.Application{
		Name: name, Hosts: []string{pick(w, name+".example", "bi.example/"+name+"/")}, Engines: []string{pick(w, "shiny", "builtin", name)},
	}
	for _, key := range []string{
		"engine.health_probe", "engine.identity", "portal.enabled", "sign_in.access", "sign_in.jwt", signInURL, forwardURL, "user.source",
	} {
		if w.rng.IntN(3) == 0 {
			a.Settings = append(a.Settings, fsm.Pair{Key: key, Value: w.setting(key).Value})
		}
	}
	return &fsm.PutApplication{Application: a}
}

func (w *fakeAgent) userToken() fsm.Command {
	if all := w.View().UserTokens(); len(all) > 0 && pick(w, true, false) {
		return &fsm.RevokeUserToken{ID: pick(w, all...).ID}
	}
	_, id, hash, err := pki.NewUserToken(bytes.NewReader(bytes.Repeat(fmt.Append(nil, w.serial, "."), 64)))
	must(0, err)
	return &fsm.CreateUserToken{Token: fsm.UserToken{
		ID: id, Hash: hash[:], User: "Ada", Application: fsm.DefaultApplication, Expires: fsm.StampOf(w.now.Add(time.Hour)),
	}}
}

// signingKeys are short, because the test signs often and never verifies.
var signingKeys = sync.OnceValue(func() (keys [2][]byte) {
	for i := range keys {
		keys[i] = must(x509.MarshalPKCS8PrivateKey(must(rsa.GenerateKey(crand.Reader, 1024)))) //nolint:gosec // see above
	}
	return keys
})

// ringKey adds or removes a key for session cookies, sign-in cookies or identity assertions.
func (w *fakeAgent) ringKey() fsm.Command {
	prefix, number := pick(w, vault.CookieKeyPrefix, vault.PassKeyPrefix, vault.AssertionKeyPrefix,
		vault.AssertionCertificatePrefix), w.rng.IntN(2)
	name := fmt.Sprintf("%s%04d", prefix, number+1)
	switch {
	case w.View().Secret(name) != nil:
		return &fsm.RemoveSecret{Name: name}
	case strings.HasPrefix(prefix, "assertion"):
		return w.putSecret(name, signingKeys()[number])
	}
	return w.putSecret(name, fmt.Appendf(nil, "%32d", w.serial))
}

// nextDataKey adds a data key that the node cannot open yet, or gives the node its copy.
func (w *fakeAgent) nextDataKey() fsm.Command {
	if w.withheld = !w.withheld; !w.withheld {
		return w.wrapNewest()
	}
	w.dataKeys = append(w.dataKeys, must(pki.NewDataKey(crand.Reader)))
	return &fsm.PutDataKey{KeyID: uint64(len(w.dataKeys)), Wraps: []fsm.Wrap{{Node: testNode, Sealed: []byte("not yet")}}}
}

func (w *fakeAgent) wrapNewest() fsm.Command {
	id := uint64(len(w.dataKeys))
	return &fsm.PutDataKey{
		KeyID: id, Wraps: []fsm.Wrap{{Node: testNode, Sealed: must(pki.Wrap(w.sealKey.Public(), w.dataKeys[id-1], vault.WrapInfo(id)))}},
	}
}

func (w *fakeAgent) seal(name string, plain []byte) (keyID uint64, sealed []byte) {
	keyID = uint64(len(w.dataKeys))
	return keyID, must(vault.Seal(w.dataKeys[keyID-1], keyID, name, plain)).Sealed
}

func (w *fakeAgent) putSecret(name string, plain []byte) fsm.Command {
	id, sealed := w.seal(name, plain)
	return &fsm.PutSecret{Name: name, KeyID: id, Sealed: sealed}
}

func (w *fakeAgent) tokenSecret(n int) fsm.Command {
	id, sealed := w.seal(fsm.SettingSecret(userSecret), sharedSecret(n))
	return &fsm.SealSetting{Key: userSecret, KeyID: id, Sealed: sealed}
}

func sharedSecret(n int) []byte { return fmt.Appendf(nil, "%040d", n) }

// signedToken returns a JWT that is signed with sharedSecret(n).
func signedToken(n int) string {
	encode := base64.RawURLEncoding.EncodeToString
	text := encode([]byte(`{"alg":"HS256"}`)) + "." + encode([]byte(`{"sub":"Ada","iss":"corp","aud":"bi","exp":4000000000}`))
	mac := hmac.New(sha256.New, sharedSecret(n))
	mac.Write([]byte(text))
	return text + "." + encode(mac.Sum(nil))
}

// TestUnusableSettingsAreReportedAndFailClosed checks that an agent reports stored settings that it cannot use. After a restart,
// it must not fall back on the defaults, which admit all users.
func TestUnusableSettingsAreReportedAndFailClosed(t *testing.T) {
	w := newFakeAgent(t, 0)
	w.mustApply(&fsm.SetSetting{Key: "user.source", Value: "sign-in"})
	running := w.start(w.View())
	w.mustApply(&fsm.SetSetting{Key: "door.websocket_origins", Value: "a/b"}) // A release with another syntax might store this.
	running.refresh(w.View())
	fresh := w.start(w.View())
	if running.Settings().SignIn == nil ||
		!slices.Contains(w.describe(fresh, false), `projection.settings.Application.closed.Status = 503`) {
		t.Error("with an unusable setting, users get in without signing in; want sign-in kept, and 503 after a restart")
	}
	warns := func(p *Projection) bool {
		return strings.Contains(strings.Join(p.Notices.List(w.now), "\n"), "door.websocket_origins")
	}
	if !warns(running) || !warns(fresh) {
		t.Error("the notices lack door.websocket_origins, want it named by both agents")
	}
	w.mustApply(&fsm.UnsetSetting{Key: "door.websocket_origins"})
	fresh.refresh(w.View())
	w.checkAgainstFreshStart(fresh)
}

// A download of JWT keys is in progress when the operator unsets user.jwt_keys, and then the download fails. That must not raise a
// warning, because no later download would clear it.
func TestKeyDownloadThatFailsAfterItsURLWasUnsetLeavesNoWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeAgent(t, 0)
		w.delay = time.Second
		w.mustApply(&fsm.SetSetting{Key: "user.source", Value: "jwt"}, &fsm.SetSetting{Key: "user.jwt_keys", Value: "https://keys.example"})
		running := w.start(w.View())
		go func() { _ = running.RunKeys(t.Context()) }() // it returns nil when the test ends
		synctest.Wait()
		w.mustApply(&fsm.UnsetSetting{Key: "user.jwt_keys"})
		running.refresh(w.View())
		time.Sleep(time.Minute)
		w.checkAgainstFreshStart(running)
	})
}

// A node that starts without a cached state replays the Raft log from the past. Its door must stay closed until the state includes
// the record of this start of the node. Otherwise the door would admit users by old rules, or take over the sessions of nodes that it
// does not know yet.
func TestDoorIsClosedWhileHistoryIsReplayed(t *testing.T) {
	w := newFakeAgent(t, 1)
	w.awaitBoot = 2
	p := w.start(w.View())
	for boot, want := range []bool{false, false, true} {
		if boot > 0 {
			w.mustApply(&fsm.ReportNode{
				ID: testNode, Addr: "10.0.0.1:14747", FeatureLevel: fsm.FeatureLevel, Boot: uint64(boot), Nonce: make([]byte, 16),
			})
			p.refresh(w.View())
		}
		opened := false
		select {
		case <-p.Opened():
			opened = true
		default:
		}
		hasDirectory, hasSettings := p.Directory() != nil, p.Settings() == p.settings.Load()
		if hasDirectory != want || hasSettings != want || opened != want {
			t.Errorf("at start %d: directory %v, settings %v, opened %v; want all %v", boot, hasDirectory, hasSettings, opened, want)
		}
	}
}

// The state has the node's row, but does not record this start.
func TestSettingsOfTheClustersHistoryDoNotTakeEffect(t *testing.T) {
	for name, tc := range map[string]struct {
		boot         uint64
		startedEmpty bool
		want         zerolog.Level
	}{
		"after a join":     {1, true, zerolog.DebugLevel},
		"after a restore":  {2, false, zerolog.DebugLevel},
		"after a rollback": {2, true, zerolog.InfoLevel},
	} {
		w := newFakeAgent(t, 1)
		w.awaitBoot = tc.boot
		w.startedEmpty = tc.startedEmpty
		w.mustApply(&fsm.SetSetting{Key: "log.level", Value: "debug"})

		if got := w.start(w.View()).level.Get(); got != tc.want {
			t.Errorf("%s: the log level is %v, want %v", name, got, tc.want)
		}
	}
}
