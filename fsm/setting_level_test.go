package fsm

import "testing"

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
