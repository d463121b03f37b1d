package fsm

import (
	"encoding/base64"
	"go/ast"
	"go/types"
	"math"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestSettingKeyConstantsMatchTheSchema(t *testing.T) {
	keyTypes := map[Type]string{
		TypeBool: "BoolKey", TypeInt: "IntKey", TypeSize: "IntKey", TypeDuration: "DurationKey", TypeList: "ListKey",
		TypeNetworks: "NetworksKey", TypeEnum: "TextKey", TypeText: "TextKey", TypeSecret: "TextKey", TypePicture: "TextKey",
	}
	want, got := map[string]string{}, map[string]string{}
	for _, spec := range Schema() {
		want[spec.Key] = keyTypes[spec.Type]
	}
	for _, constant := range sourceNodes[*ast.ValueSpec](t, "setting_keys.go") {
		got[strings.Trim(types.ExprString(constant.Values[0]), `"`)] += types.ExprString(constant.Type)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("setting_keys.go does not match the schema (-want +got):\n%s", diff)
	}
}

func TestNewLevelDoesNotChangeEarlierSettings(t *testing.T) {
	old := settingList{{Key: "b", Type: TypeInt, Default: "1", Max: 9}, {Key: "d", Type: TypeBool, Default: "false"}}
	now := old.with([]Spec{
		{Key: "e", Type: TypeBool, Default: "true"}, {Key: "b", Type: TypeInt, Default: "2", Max: 99},
		{Key: "a", Type: TypeBool, Default: "true"},
	})
	var keys string
	for _, s := range now {
		keys += s.Key
	}
	if keys != "abde" || len(old) != 2 || old[0].Max != 9 {
		t.Errorf("with() has the keys %s and left the old list as %v, want abde and the old list unchanged", keys, old)
	}
	for _, c := range []struct{ key, value, was, is string }{
		{"b", "5", "5", "5"},
		{"b", "50", "", "50"},
		{"a", "T", "", "true"},
		{"c", "1", "", ""},
	} {
		was, _ := old.canonical(1, c.key, c.value)
		is, _ := now.canonical(2, c.key, c.value)
		if was != c.was || is != c.is {
			t.Errorf("canonical(%s, %s) = %q before and %q after the level, want %q and %q", c.key, c.value, was, is, c.was, c.is)
		}
	}
}

func TestIPv4MappedNetworksMatchIPv4Addresses(t *testing.T) {
	for _, c := range []struct {
		typed, address string
		want           bool
	}{
		{"127.0.0.1", "127.0.0.1", true},
		{"::ffff:127.0.0.1", "127.0.0.1", true},
		{"::ffff:10.0.0.0/104", "10.1.2.3", true},
		{"::ffff:10.0.0.0/104", "11.1.2.3", false},
		{"::ffff:0:0/96", "192.0.2.1", true},
		{"fd00::/8, ::ffff:10.0.0.7", "10.0.0.7", true},
		{"fd00::/8", "fd00::1", true},
		{"::/0", "2001:db8::1", true},
	} {
		canon, err := Canonical("door.trusted_networks", c.typed)
		testkit.OK(t, err)
		got := false
		for _, p := range Networks(canon) {
			got = got || p.Contains(netip.MustParseAddr(c.address))
		}
		if got != c.want {
			t.Errorf("%s is in the networks %s: %v, want %v", c.address, c.typed, got, c.want)
		}
	}
}

// TestImageSettingsAreValidatedAndNotAudited checks that image settings are stored in canonical form, that the largest image fits in a
// command, and that the audit log omits the image data.
func TestImageSettingsAreValidatedAndNotAudited(t *testing.T) {
	const key = "site.logo"
	address := func(kind string, bytes int) string {
		return "data:image/" + kind + ";base64," + base64.StdEncoding.EncodeToString([]byte(strings.Repeat("x", bytes)))
	}
	largest := address("svg+xml", 32<<10)
	for value, good := range map[string]bool{
		"": true, address("png", 1): true, address("jpeg", 2): true, largest: true,
		address("png", 32<<10+1): false, address("png", 1<<20): false, address("png", 0): false,
		address("gif", 1): false, "data:text/html;base64,eA==": false, "data:image/png,x": false,
		"data:image/png;base64,?": false, "logo.png": false, "data:image/png;base64,eA==\" onerror=\"": false,
	} {
		if got, err := Canonical(key, value); (err == nil) != good || good && got != value {
			t.Errorf("Canonical(%.60q) = %.60q, %v, want accepted unchanged: %v", value, got, err, good)
		}
	}
	if got, err := Canonical(key, "data:image/png;base64,eH\nh4"); err != nil || got != "data:image/png;base64,eHh4" {
		t.Errorf("Canonical of Base64 with a line break = %q, %v, want the break removed", got, err)
	}
	r := newReplica(t).init()
	r.upgrade(levelSignIn)
	r.must(&SetSetting{Key: key, Value: largest})
	r.must(&PutApplication{
		Application: Application{Name: "bi", Hosts: []string{"bi.example"}, Engines: []string{"bi*"}, Settings: []Pair{{key, largest}}},
	})
	if got := TextKey(key).In(r.f.View()); got != largest {
		t.Errorf("the stored logo is %.60q, want the largest image", got)
	}
	r.must(&SetSetting{Key: key, Value: address("png", 4)})
	var changes []string
	for a := range r.f.View().AuditBefore(math.MaxUint64) {
		for _, c := range a.Changes {
			changes = append(changes, c.Before+" > "+c.After)
		}
	}
	if want := "image/svg+xml 2659ea0f (32768 bytes) > image/png a672e902 (4 bytes)"; len(changes) == 0 || changes[0] != want {
		t.Errorf("the audit has %.300q, want %q first", changes, want)
	}
}

func TestSizeWithTwoUnitsIsRejectedByEveryReplica(t *testing.T) {
	for range 100 { // The order of a map changes from call to call.
		if n, err := parseSize("1KiBMiB", true); err == nil {
			t.Fatalf("parseSize(1KiBMiB) = %d, want an error", n)
		}
	}
}
