package config

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// Four places hold configuration: a node's file, its file for apps, the cluster's settings, and the cluster file. Their names look alike,
// so an error for an unknown name first checks whether it belongs to one of the others.

// clusterFileSections lists the top-level keys of a cluster file.
var clusterFileSections = []string{
	"providers", "libraries", "settings", "applications", "users", "grants", "rules", "secrets", "tasks", "catalogue", "receivers", "nodes",
}

// appsFileKeys lists the top-level keys of usher-apps.yaml, except data, which is more likely meant to be data_dir.
var appsFileKeys = []string{
	"kinds", "environments", "defaults", "prefix", "isolate", "ports", "closed_ports", "access", "ceilings", "build", "packages",
}

// IsKey reports whether name is a key or a section of a node's file.
func IsKey(name string) bool {
	_, known := fieldByKey(name)
	return known || isSection(name)
}

// NotASetting returns an error if key belongs in a node's file instead of the cluster's settings, and nil otherwise.
func NotASetting(key string) error {
	_, isSetting := fsm.SchemaOf(key)
	if _, known := fieldByKey(key); isSetting || !known {
		return nil
	}
	return &fsm.Error{Code: fsm.CodeNotFound, Message: fmt.Sprintf(
		"there is no setting %q: it is a key of each node's usher.yaml; edit that file, and run usher node reload", key)}
}

// SettingAdvice returns how to set name if it is a cluster setting, or the first part of one such as "session". Otherwise it
// returns "".
func SettingAdvice(name string) string {
	for _, s := range fsm.Schema() {
		switch {
		case s.Key == name:
			return "remove it, and run usher setting set " + name + " VALUE"
		case strings.HasPrefix(s.Key, name+"."):
			return "remove it, and use usher setting set; usher setting list " + name + ". shows the keys"
		}
	}
	return ""
}

// explainUnknown returns what is wrong with a key that a node's file does not have, and the next step.
func explainUnknown(key string) (what, next string) {
	if slices.Contains(clusterFileSections, key) {
		return "this section belongs in a cluster file", "check such a file with usher cluster apply --dry-run FILE"
	}
	if slices.Contains(appsFileKeys, key) {
		return "this belongs in usher-apps.yaml, not in a node's file", "usher engine --apps checks that file when it starts"
	}
	if advice := SettingAdvice(key); advice != "" {
		return "this belongs to the cluster's settings, not in a node's file", advice
	}
	return "there is no such key", suggestion(key)
}
