// Package datadir is the list of what a node keeps in its data directory. Whoever opens a file
// there takes its name from here; usher leave --purge, usher doctor, usher debug and the manual's
// table go by the list, so that none of them forgets one.
package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Names of files and directories in a data directory.
const (
	NodeID       = "node.id"        // text
	NodeKey      = "node.key"       // PEM, PKCS #8
	Certificate  = "node.crt"       // PEM: leaf, then CA; its presence is the identity
	Authorities  = "ca.pem"         // PEM: the CAs that the node trusts
	SealKey      = "seal.key"       // PEM, PKCS #8
	Pending      = "join.pending"   // JSON: what a join asks for
	Raft         = "raft"           // log, vote and Raft's snapshots
	Recovered    = "raft.recovered" // what usher recover has made, until it takes the place of Raft
	Cache        = "state.cache"
	DamagedCache = Cache + ".damaged"
	Archive      = "archive"
	Access       = "access"
	Outputs      = "outputs"
	Snapshots    = "snapshots"
	Libraries    = "libraries"
	LibraryDisks = "libraries.json"
	AdminToken   = "admin.token"
	ConsoleLink  = "console.link"
	Lock         = "LOCK"
	Socket       = "usher.sock"

	// Beginnings of names; what follows is a time or a number.
	CacheTemp      = "." + Cache + "-"
	BeforeRecovery = "before-recovery-"
	RolledBack     = ".rolled-back-" // after Raft and Cache
)

// Entry is a file or directory of an agent's.
type Entry struct {
	Name   string // '*' at its end stands for any text
	Holds  string // for the manual
	Lost   string // what to do when it is lost, for the manual
	Secret bool   // nobody else may read it, and no debug bundle holds its content
	Stays  bool   // usher leave --purge leaves it: people keep it for its content, or others wait at it
}

// Entries are all that an agent keeps in its data directory.
func Entries() []Entry {
	const replace, nothing = "[replace the node](nodes.md#replace)", "nothing; remove it when you no longer need it"
	return []Entry{
		{Name: NodeID, Holds: "this node's ID", Lost: replace},
		{Name: NodeKey, Holds: "the key of its certificate", Lost: replace, Secret: true},
		{Name: Certificate, Holds: "its certificate", Lost: replace},
		{Name: Authorities, Holds: "the cluster's certificate authority, without its key", Lost: replace},
		{Name: SealKey, Holds: "the key that opens the cluster's sealed secrets on this node", Lost: replace, Secret: true},
		{Name: Raft, Holds: "log, snapshots, vote", Lost: replace},
		{Name: Pending, Holds: "a join in progress", Lost: "create another join token", Secret: true},
		{Name: Cache, Holds: "what the door serves from until there is a leader", Lost: "the door responds with 503 until the node has caught up; it is written again"},
		{Name: Archive, Holds: "rows that left the bounded history, one JSON object a line", Lost: "those rows are gone"},
		{Name: Access, Holds: "who [signed in, opened documents or was refused](access.md#who-opened-what) at this node, a file a day", Lost: "that part of the record is gone"},
		{Name: Outputs, Holds: "what task runs printed", Lost: "that output is gone"},
		{Name: Snapshots, Holds: "this server's [backups](backup.md), unless `--snapshot-dir` names another place", Lost: "older states are gone", Stays: true},
		{Name: Libraries, Holds: "this node's copies of [libraries](libraries.md), if `/srv/usher` does not exist and `--library-dir` names no other place", Lost: "nothing that other nodes carry, too", Stays: true},
		{Name: LibraryDisks, Holds: "which folders of libraries this node has", Lost: "nothing; it is written again"},
		{Name: AdminToken, Holds: "the first admin token, on the first node only", Lost: "`sudo usher token create NAME --role admin` on any node", Secret: true},
		{Name: ConsoleLink, Holds: "what opens the link to the console that `usher init` printed, until the first start", Lost: "`sudo usher console` prints another link", Secret: true},
		{Name: BeforeRecovery + "*", Holds: "the state as `usher recover` found it", Lost: nothing, Stays: true},
		{Name: Recovered, Holds: "an interrupted recovery, which `usher recover` completes",
			Lost: "nothing if `raft` exists; otherwise restore `raft` from `before-recovery-*` and recover again"},
		{Name: Raft + RolledBack + "*", Holds: "what a [machine that was reset](runbook.md#a-machine-was-reset) set aside", Lost: nothing},
		{Name: Cache + RolledBack + "*", Holds: "likewise", Lost: nothing},
		{Name: DamagedCache, Holds: "an unreadable `state.cache` that was set aside", Lost: nothing},
		{Name: CacheTemp + "*", Holds: "a `state.cache` that is being written", Lost: "nothing; what a crash left is removed at the next start"},
		{Name: Lock, Holds: "keeps a second agent out", Lost: "nothing; it is created at each start", Stays: true},
		{Name: Socket, Holds: "the admin API's socket, if nothing else is configured", Lost: "nothing; it is created at each start"},
	}
}

// Of is the entry that a file or directory belongs to; false for what is not an agent's.
func Of(name string) (Entry, bool) {
	all := Entries()
	i := slices.IndexFunc(all, func(e Entry) bool {
		begin, any := strings.CutSuffix(e.Name, "*")
		return name == e.Name || any && strings.HasPrefix(name, begin)
	})
	if i < 0 {
		return Entry{}, false
	}
	return all[i], true
}

// RemoveUnfinished removes what a crash left of files that were being written. Only who holds the directory's lock may call
// it.
func RemoveUnfinished(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		whole, partial := strings.CutSuffix(e.Name(), ".tmp")
		if partial {
			_, partial = Of(whole)
		}
		if e.Type().IsRegular() && (partial || strings.HasPrefix(e.Name(), CacheTemp)) {
			err = errors.Join(err, os.Remove(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// Secrets are the paths of the files that hold secrets.
func Secrets(dir string) []string {
	var out []string
	for _, e := range Entries() {
		if e.Secret {
			out = append(out, filepath.Join(dir, e.Name))
		}
	}
	return out
}

// Table is the list as the manual shows it, in Markdown.
func Table() string {
	var b strings.Builder
	b.WriteString("| file | what | if it is lost |\n|---|---|---|\n")
	for _, e := range Entries() {
		b.WriteString("| `" + e.Name + "` | " + e.Holds + " | " + e.Lost + " |\n")
	}
	return b.String()
}
