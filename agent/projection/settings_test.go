package projection

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestUnusableSettingIsRejectedByName checks that values that pass the schema but are unusable for a door are rejected, with the
// setting's name in the error.
func TestUnusableSettingIsRejectedByName(t *testing.T) {
	for _, key := range []string{"door.own_path", "door.document_patterns", "user.jwt_keys", "session.max_life_by_document"} {
		if err := validateSetting(key, "{"); err == nil || strings.Count(err.Error(), "setting "+key+": ") != 1 {
			t.Errorf("validateSetting(%s) = %v, want an error that names the setting once", key, err)
		}
	}
	for _, c := range []struct {
		key, value string
		ok         bool
	}{
		{"door.own_path", "/usher/", true},
		{"door.own_path", "/bi-gate.2/", true},
		{"door.own_path", "/", false},
		{"door.own_path", "//", false},
		{"door.own_path", "/usher", false},
		{"door.own_path", "usher/", false},
		{"door.own_path", "/Usher/", false},
		{"door.own_path", "/a/b/", false},
		{"door.own_path", "/a%2f/", false},
		{"door.own_path", "/../", false},
		{"door.own_path", "/.well-known/", false},
		{"session.idle_timeout_by_document", "", true},
		{"session.idle_timeout_by_document", "Kiosk*=5m,Planning*=4h", true},
		{"session.idle_timeout_by_document", "a=b=1h", true},
		{"session.idle_timeout_by_document", "Kiosk*", false},
		{"session.idle_timeout_by_document", "=5m", false},
		{"session.idle_timeout_by_document", "Kiosk*=soon", false},
		{"session.idle_timeout_by_document", "Kiosk*=1ms", false},
		{"session.idle_timeout_by_document", "Kiosk*=1000h", false},
		{"session.max_life_by_document", "Planning*=700h", true},
		{"session.max_life_by_document", "Planning*=721h", false},
		{"session.max_life_by_document", "Planning*=7d", true},
		{"door.client_key_header", "", true},
		{"door.client_key_header", "X-Client", true},
		{"door.client_key_header", "Authorization", true},
		{"door.client_key_header", "Host", false},
		{"door.client_key_header", "X Client", false},
		{"door.identity_headers", "", true},
		{"door.identity_headers", "*", true},
		{"door.identity_headers", "Remote-User, REMOTE_GROUPS", true},
		{"door.identity_headers", "Remote User", false},
		{"door.identity_headers", "Remote-User,Host", false},
		{"door.identity_headers", "Authorization", false},
		{"door.websocket_origins", "", true},
		{"door.websocket_origins", "*", true},
		{"door.websocket_origins", "https://portal.example:8443,*.partner.example", true},
		{"door.websocket_origins", "portal.example/path", false},
		{"user.header", "X-Remote-User", true},
		{"user.header", "", false},
		{"user.header", "X Remote", false},
		{"user.header", "X_Remote_User", false},
		{"user.header", "Cookie", false},
		{"user.header", "authorization", false},
		{"user.header", "X-Usher-User", false},
		{"user.jwt_header", "Authorization", true},
		{"user.jwt_header", "Host", false},
		{"user.jwt_cookie", "", true},
		{"user.jwt_cookie", "a b", false},
		{"user.jwt_claim", "email", true},
		{"user.jwt_claim", "", false},
		{"user.jwt_keys", "", true},
		{"user.jwt_keys", "/etc/usher/keys.json", true},
		{"user.jwt_keys", "keys.json", false},
		{"user.jwt_keys", "http://id.example/keys", false},
		{"user.jwt_algorithms", "HS256,ES256", true},
		{"user.jwt_algorithms", "none", false},
		{"user.jwt_algorithms", "", false},
		{"door.document_patterns", "/doc/{document}", true},
		{"door.document_patterns", "/doc/", false},
		{"site.colour", "#1a6b8c", true},
		{"site.colour", "red", false},
		{"site.logo", "", true},
		{"site.logo", "logo.png", false},
		{"site.logo", "data:image/png;base64,iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg==", true},
		{"site.logo", "data:image/jpeg;base64,iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg==", false},
		{"site.logo", "data:text/html;base64,PHNjcmlwdD4=", false},
		{"site.logo", "data:image/svg+xml;base64,PHNjcmlwdD4=", false},
		{"log.level", "debug", true},
	} {
		err := validateSetting(c.key, c.value)
		switch {
		case (err == nil) != c.ok:
			t.Errorf("validateSetting(%s, %q) = %v, want valid: %t", c.key, c.value, err, c.ok)
		case err != nil && (!fsm.IsCode(err, fsm.CodeInvalid) || !strings.Contains(err.Error(), c.key)):
			t.Errorf("validateSetting(%s, %q) = %v, want the code invalid and the setting's name", c.key, c.value, err)
		}
	}
}

func TestInvalidLicenseSettingsAreRejected(t *testing.T) {
	const key = "usher-license-signer-O2onvM62pC1io6jQKm8Nc2UyFXcd4kOmOsBIoYtZ2ik"
	for _, tt := range []struct {
		key, value string
		ok         bool
	}{
		{"license.aliases", "", true},
		{"license.aliases", "USERS=named, devices=session", true},
		{"license.aliases", "USERS", false},
		{"license.aliases", "USERS=people", false},
		{"license.trusted_keys", "", true},
		{"license.trusted_keys", key + "," + key, true},
		{"license.trusted_keys", key[:50], false},
		{"license.trusted_keys", "usher-license-key-AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", false},
	} {
		if err := validateSetting(tt.key, tt.value); (err == nil) != tt.ok {
			t.Errorf("validateSetting(%s, %q) = %v, want valid: %t", tt.key, tt.value, err, tt.ok)
		}
	}
}

// viewOf is the state of a cluster with these settings.
func viewOf(t *testing.T, settings ...string) fsm.View {
	t.Helper()
	var commands []fsm.Command
	for i := 0; i < len(settings); i += 2 {
		commands = append(commands, &fsm.SetSetting{Key: settings[i], Value: settings[i+1]})
	}
	return viewWith(t, commands...)
}

// viewWith is the state of a new cluster after these commands.
func viewWith(t *testing.T, more ...fsm.Command) fsm.View {
	t.Helper()
	commands := []fsm.Command{&fsm.InitCluster{UUID: "1", Name: "test", Node: fsm.Node{
		ID: peer.ID(strings.Repeat("a", 16)), Name: "n1", Class: peer.ClassServer, Weight: peer.DefaultWeight, Addr: "10.0.0.1:14747",
		FeatureLevel: fsm.FeatureLevel, Engines: []string{"builtin", "shiny"},
	}}}
	commands = append(commands, more...)
	entry := fsm.Entry{Now: 1}
	for i, c := range commands {
		b, err := fsm.Encode(c)
		testkit.OK(t, err)
		entry.Items = append(entry.Items, fsm.Item{ID: fsm.CommandID{byte(i + 1)}, Command: b})
	}
	b, err := fsm.EncodeEntry(entry)
	testkit.OK(t, err)
	f := fsm.New(fsm.Options{})
	results, err := f.Apply(b)
	testkit.OK(t, err)
	for i := range results {
		if err := results[i].Err(); err != nil {
			t.Fatalf("applying command %d = %v, want success", i, err)
		}
	}
	return f.View()
}

func TestRiskyIdentitySettingsCauseWarnings(t *testing.T) {
	for _, c := range []struct {
		name     string
		settings []string
		want     []string
	}{
		{"no trusted networks", nil, nil},
		{"trusted networks without a list of headers", []string{"door.trusted_networks", "10.0.0.0/8"}, []string{noticeIdentity}},
		{"the headers are named", []string{"door.trusted_networks", "10.0.0.0/8", identityHeadersKey, "Remote-User"}, nil},
		{"no header may pass", []string{"door.trusted_networks", "10.0.0.0/8", identityHeadersKey, ""}, nil},
		{"all headers may pass", []string{"door.trusted_networks", "10.0.0.0/8", identityHeadersKey, "*"}, nil},
		{"engines get identities, but users are anonymous", []string{"engine.identity", "shiny"}, []string{noticeAssertion}},
		{"a proxy identifies the users", []string{"engine.identity", "shiny", "user.source", "header"}, nil},
		{"no header for the identity", []string{"engine.identity", "headers", "user.source", "header"}, []string{noticeAssertion}},
	} {
		var got []string
		for _, w := range UserWarnings(viewOf(t, c.settings...)) {
			got = append(got, w.About)
		}
		if diff := cmp.Diff(c.want, got); diff != "" {
			t.Errorf("%s: UserWarnings differs (-want +got):\n%s", c.name, diff)
		}
	}
}

func TestRefreshPauseGrowsWithBurstUpToALimit(t *testing.T) {
	const ms = time.Millisecond
	for burst, want := range map[time.Duration]time.Duration{0: 10 * ms, 100 * ms: 10 * ms, 300 * ms: 30 * ms, time.Hour: 50 * ms} {
		if got := pauseAfter(burst); got != want {
			t.Errorf("pauseAfter(%v) = %v, want %v", burst, got, want)
		}
	}
}
