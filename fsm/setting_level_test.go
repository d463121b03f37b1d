package fsm

import (
	"go/ast"
	"go/types"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestSettingKeys checks that the key constants match the schema, and that each has the right type.
func TestSettingKeys(t *testing.T) {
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

// TestSettingsOfALevel checks that a level can add and change settings without affecting the lists of earlier levels.
func TestSettingsOfALevel(t *testing.T) {
	old := settingList{{Key: "b", Type: TypeInt, Default: "1", Max: 9}, {Key: "d", Type: TypeBool, Default: "false"}}
	now := old.with([]Spec{{Key: "e", Type: TypeBool, Default: "true"}, {Key: "b", Type: TypeInt, Default: "2", Max: 99}, {Key: "a", Type: TypeBool, Default: "true"}})
	var keys string
	for _, s := range now {
		keys += s.Key
	}
	if keys != "abde" || len(old) != 2 || old[0].Max != 9 {
		t.Errorf("%s, and before %v", keys, old)
	}
	for _, c := range []struct{ key, value, was, is string }{
		{"b", "5", "5", "5"},
		{"b", "50", "", "50"},
		{"a", "T", "", "true"},
		{"c", "1", "", ""},
	} {
		was, _ := old.canonical(c.key, c.value)
		is, _ := now.canonical(c.key, c.value)
		if was != c.was || is != c.is {
			t.Errorf("%s %s: %q, then %q; want %q, then %q", c.key, c.value, was, is, c.was, c.is)
		}
	}
}
