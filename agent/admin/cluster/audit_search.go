package cluster

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// isVariant reports whether a row records what an action stands for, under the name of another command. Commands keep their names
// forever, so each new option has brought a new one.
func isVariant(a *fsm.Audit, action string) bool {
	// Most extend the plain name, as task.put-writing does.
	if strings.HasPrefix(a.Action, action+"-") {
		return true
	}

	switch action {
	case "node.drain", "node.state":
		isDrain := a.Action == "node.drain" || strings.HasPrefix(a.Action, "node.restart")
		return isDrain || a.Action == "node.state" && a.Detail == string(peer.StateDraining)
	case "token.create":
		return a.Action == "token.issue"
	case "setting.set":
		return a.Action == "setting.seal" || a.Action == "setting.import"
	case "file.publish":
		return a.Action == "app.publish"
	}
	return false
}

// hasWords reports whether a row contains all words, which are in lower case.
func hasWords(v fsm.View, a *fsm.Audit, words []string) bool {
	if len(words) == 0 {
		return true
	}

	// Rows have the IDs of nodes and tokens, but people know their names.
	parts := []string{a.Target, a.Detail}
	if node := peer.EngineID(a.Target).Node(); node.Valid() {
		parts = append(parts, rest.RefOf(v, node).Name)
	}
	if t := v.Token(a.Target); t != nil {
		parts = append(parts, t.Name)
	}
	for _, c := range a.Changes {
		parts = append(parts, c.Field, c.Before, c.After)
	}
	text := strings.ToLower(strings.Join(parts, "\n"))

	return !slices.ContainsFunc(words, func(word string) bool {
		// Rows have the short ID of a session.
		isFullID := strings.HasPrefix(a.Action, "session.") && a.Target != "" && strings.HasPrefix(word, a.Target)
		return !isFullID && !strings.Contains(text, word)
	})
}
