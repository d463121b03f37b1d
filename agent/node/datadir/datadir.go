// Package datadir lists the files in a node's data directory. Code that opens a file there takes its name from this package. usher
// leave --purge, usher doctor, usher debug and the table in the manual all use the same list, so none of them can miss a file.
package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/durable"
)

// Names of files and directories in a data directory.
const (
	NodeID       = "node.id"        // text
	NodeKey      = "node.key"       // PEM, PKCS #8
	Certificate  = "node.crt"       // PEM: leaf, then CA; the directory belongs to a node if this file exists
	Authorities  = "ca.pem"         // PEM: the CAs that the node trusts
	SealKey      = "seal.key"       // PEM, PKCS #8
	Pending      = "join.pending"   // JSON: the token ID and start time of a join in progress
	Contacts     = "contacts"       // text, one address on each line: this node's at its join, then those of others
	Raft         = "raft"           // log, vote and Raft's snapshots
	Recovered    = "raft.recovered" // the state written by usher recover, until it is renamed to Raft
	Cache        = "state.cache"
	DamagedCache = Cache + ".damaged"
	Archive      = "archive"
	Access       = "access"
	Affinity     = "affinity"
	Outputs      = "outputs"
	LastRestart  = "last-restart" // text: a start's number, and how many pages its planned exit disconnected
	BrokenLinks  = "broken-links" // JSON: a list of the IDs of voters
	Outage       = "outage.json"
	Logs         = "logs"
	Snapshots    = "snapshots"
	SnapshotDisk = "snapshots.disk"
	Libraries    = "libraries"
	LibraryDisks = "libraries.json"
	AdminToken   = "admin.token"
	ConsoleLink  = "console.link"
	Lock         = "LOCK"
	Socket       = "usher.sock"

	// Name prefixes, which are followed by a time or a number.
	CacheTemp      = "." + Cache + "-"
	BeforeRecovery = "before-recovery-"
	RolledBack     = ".rolled-back-" // appended to Raft or Cache
)

// Entry describes a file or directory that an agent creates.
type Entry struct {
	Name   string // a trailing '*' matches any text
	Holds  string // description of the contents, for the manual
	Lost   string // the effect of losing it, or what to do, for the manual
	Secret bool   // only the owner may read it, and debug bundles omit its content
	Stays  bool   // usher leave --purge keeps it, because it has valuable data or other processes lock it
}

// Entries returns everything that an agent keeps in its data directory.
func Entries() []Entry {
	const replace, nothing = "[replace the node](../operate/nodes.md#replace)", "no effect; remove it when you no longer need it"
	return []Entry{
		{Name: NodeID, Holds: "this node's ID", Lost: replace},
		{Name: NodeKey, Holds: "the private key of this node's certificate", Lost: replace, Secret: true},
		{Name: Certificate, Holds: "this node's certificate", Lost: replace},
		{Name: Authorities, Holds: "the certificate of the cluster's CA, without its key", Lost: replace},
		{Name: SealKey, Holds: "the key with which this node decrypts the cluster's secrets", Lost: replace, Secret: true},
		{Name: Raft, Holds: "Raft's log, snapshots and vote", Lost: replace},
		{Name: Pending, Holds: "a join in progress", Lost: "create another join token", Secret: true},
		{Name: Contacts, Holds: "the nodes' addresses when this one joined, in case its own changes before it has the state",
			Lost: "in that case, start the agent with `--join`"},
		{Name: Cache, Holds: "a copy of the state, which the door uses until there is a central node",
			Lost: "the door responds with 503 until the node has caught up; the file is then written again"},
		{Name: Archive, Holds: "audit rows and task runs that no longer fit in the replicated history, one JSON object per line",
			Lost: "those rows are gone"},
		{Name: Access,
			Holds: "the log of [sign-ins, opened documents and denials](../operate/administration.md#who-opened-what) " +
				"on this node, one file per day",
			Lost: "this node's part of the log is gone"},
		{Name: Affinity, Holds: "the [traces](sessions.md#affinity) of the sessions on this node's engines", Secret: true,
			Lost: "after the next restart, users whose sessions have expired and clients without cookies may reach another engine"},
		{Name: Outputs, Holds: "the output of task runs", Lost: "that output is gone"},
		{Name: LastRestart, Holds: "how many pages the last `usher node restart` disconnected", Lost: "no effect"},
		{Name: BrokenLinks, Holds: "the voters to which this node [cannot connect](nodes.md#how-many-failures-the-cluster-survives)",
			Lost: "a broken link is found again within a minute"},
		{Name: Outage + "*", Holds: "a [loss of the quorum](warnings.md#without-a-quorum), until a central node has recorded it",
			Lost: "receivers may not be notified of its end"},
		{Name: Logs, Holds: "the [archived logs](warnings.md#archived-logs) of all nodes, and this node's lines that wait to be archived",
			Lost: "the waiting lines are gone; `usher library confirm usher-logs` fetches the rest again"},
		{Name: Snapshots, Holds: "this node's automatic [backups](../operate/backup.md), unless `--snapshot-dir` is set",
			Lost: "those backups are gone", Stays: true},
		{Name: SnapshotDisk + "*", Holds: "the mount point of the disk that has `--snapshot-dir`",
			Lost: "the disk that has the directory now is accepted"},
		{Name: Libraries, Holds: "this node's replicas of [libraries](../serve/files.md), " +
			"unless `/srv/usher` exists or `--library-dir` is set",
			Lost: "only files without a replica on another node are gone", Stays: true},
		{Name: LibraryDisks, Holds: "the list of this node's library folders", Lost: "no effect; it is written again"},
		{Name: AdminToken, Holds: "the first admin token, on the first node only",
			Lost: "run `sudo usher token create NAME --role admin` on any node", Secret: true},
		{Name: ConsoleLink, Holds: "the hash of the console link that `usher init` printed, until the first start",
			Lost: "`sudo usher console` prints another link", Secret: true},
		{Name: BeforeRecovery + "*", Holds: "the state from before `usher recover`", Lost: nothing, Stays: true},
		{Name: Recovered, Holds: "an interrupted recovery, which `usher recover` completes",
			Lost: "no effect if `raft` exists; otherwise restore `raft` from `before-recovery-*` and recover again"},
		{Name: Raft + RolledBack + "*", Holds: "the old Raft state of a [machine that was reset](backup.md#a-machine-was-reset)",
			Lost: nothing},
		{Name: Cache + RolledBack + "*", Holds: "the old `state.cache` of such a machine", Lost: nothing},
		{Name: DamagedCache, Holds: "an unreadable `state.cache` that was set aside", Lost: nothing},
		{Name: CacheTemp + "*", Holds: "a `state.cache` that is being written",
			Lost: "no effect; a file left by a crash is removed at the next start"},
		{Name: Lock, Holds: "the lock that prevents a second agent from using the directory",
			Lost: "no effect; it is created at each start", Stays: true},
		{Name: Socket, Holds: "the admin API's socket, unless another path is configured", Lost: "no effect; it is created at each start"},
	}
}

// Of returns the entry that matches a file name. It returns false for files that an agent does not create.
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

// RemoveUnfinished removes temporary files that a crash left behind. The caller must hold the directory's lock.
func RemoveUnfinished(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		whole, partial := strings.CutSuffix(e.Name(), durable.TempSuffix)
		if partial {
			_, partial = Of(whole)
		}
		if e.Type().IsRegular() && (partial || strings.HasPrefix(e.Name(), CacheTemp)) {
			err = errors.Join(err, os.Remove(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// Secrets returns the paths of the files in dir that hold secrets.
func Secrets(dir string) []string {
	var out []string
	for _, e := range Entries() {
		if e.Secret {
			out = append(out, filepath.Join(dir, e.Name))
		}
	}
	return out
}

// Table returns the list as the Markdown table that appears in the manual.
func Table() string {
	var b strings.Builder
	b.WriteString("| file | what | if it is lost |\n|---|---|---|\n")
	for _, e := range Entries() {
		b.WriteString("| `" + e.Name + "` | " + e.Holds + " | " + e.Lost + " |\n")
	}
	return b.String()
}
