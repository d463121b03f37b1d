package fsm

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-memdb"
)

// A transaction changes the configuration with many commands, of which all or none take effect:
//
//	StageTransaction ... -> CommitTransaction -> the commands, each with its own revision and audit row
//
// The commit first tries the commands on a Draft, because writes cannot be rolled back. They are then applied within the commit's
// Raft entry, so no view or snapshot has only some of them.

const (
	transactionPartBytes = 60 << 10
	maxTransactionParts  = 1_024 // across all transactions
	transactionStagedFor = 10 * time.Minute
)

// configurationTables lists the tables whose rows operators define.
func configurationTables() []string {
	return []string{
		tableSettings, tableApplications, tableProviders, tableGrants, tableRules, tableLibraries, tableTasks, tableCatalogue, tableUsers,
		tableReceivers, tableOneWriter, tableRetention,
	}
}

// InTransaction reports whether a transaction may contain a command. Whether such a command is rejected must depend only on the
// tables that Draft copies.
func InTransaction(c Command) bool {
	switch c.(type) {
	case *SetSetting, *UnsetSetting, *SealSetting, *PutApplication, *RemoveApplication, *PutProvider, *RemoveProvider, *PutGrant,
		*RemoveGrant, *PutRule, *RemoveRule, *PutLibrary, *RemoveLibrary, *PutTask, *PutWritingTask, *PauseTask, *RemoveTask,
		*SealTaskSecret, *ForgetTaskSecret, *PutCatalogueEntry, *RemoveCatalogueEntry, *PutUser, *RemoveUser, *UpdateNode,
		*PutReceiver, *RemoveReceiver, *PutOneWriterLibrary, *PutExpiringLibrary:
		return true
	}
	return false
}

// ConfigurationVersion returns a value that changes with the configuration, but not when tasks run or users sign in. It also covers
// what makes a change safe or unsafe: which engines exist, and which libraries are empty.
func (v View) ConfigurationVersion() string {
	h := sha256.New()
	for _, table := range configurationTables() {
		for row := range each[interface{ changedAt() uint64 }](v.txn, table) {
			fmt.Fprintf(h, "%s %x %d\n", table, rowKeys[table](row), row.changedAt())
		}
	}
	for _, s := range v.Secrets(taskSecrets) { // Other secrets change together with the rows that own them.
		fmt.Fprintln(h, s.Name, s.Modified)
	}
	for _, n := range v.Nodes() {
		fmt.Fprintln(h, string(n.ID), n.Name, n.Tags, n.Engines)
	}
	for _, l := range v.Libraries() {
		fmt.Fprintln(h, l.Rows == 0)
	}
	return hex.EncodeToString(h.Sum(nil)[:16])
}

// Draft is a private copy of the configuration, on which a transaction's commands can be tried. Only one goroutine may use it.
type Draft struct{ t tx }

// Draft returns a copy of the view's configuration.
func (v View) Draft() *Draft {
	f := New(Options{})
	d := &Draft{tx{txn: f.db.Txn(true), rev: v.rev, now: v.now, last: &f.last, ended: &f.ended, tasks: &f.tasks, deferred: true}}
	for _, table := range append(configurationTables(), tableCluster, tableNodes, tableDataKeys,
		tableSecrets, tableTaskFiles, tableSignOuts) {
		for row := range each[any](v.txn, table) {
			d.t.put(table, row)
		}
	}
	return d
}

// PreviewTransaction is like Preview for the commands of a transaction. Its result has the whole configuration, and the license.
func (v View) PreviewTransaction(commands []Command) (View, error) {
	d := v.Draft()
	err := d.Finish(commands)

	// The license comes last, because the commit tries the commands without it too.
	if l := v.License(); l != nil {
		d.t.put(tableLicense, l)
	}
	return d.View(), err
}

// View returns the draft's present state. It has no runs, files, tokens or seats.
func (d *Draft) View() View {
	return View{txn: d.t.txn.Snapshot(), rev: d.t.rev, now: d.t.now, lastChanges: d.t.last, tasks: newTaskList()}
}

// Apply applies a command to the draft, or returns its rejection. Some checks are left to Finish.
func (d *Draft) Apply(c Command) error { return orNil(d.apply(c)) }

func (d *Draft) apply(c Command) *Error {
	if !InTransaction(c) || LevelOf(c) > levelIn(d.t.txn) {
		return refuse(CodeInvalid, "a transaction cannot contain this change at the cluster's feature level")
	}
	d.t.rev++
	return c.apply(&d.t)
}

// Finish applies commands, and then makes the checks that a transaction defers to its end. Deferring them lets two applications
// exchange their hosts, and avoids counting a large table once for each new row.
func (d *Draft) Finish(commands []Command) error { return orNil(d.finish(commands)) }

func (d *Draft) finish(commands []Command) *Error {
	for _, c := range commands {
		if err := d.apply(c); err != nil {
			return err
		}
	}
	for _, a := range applicationsIn(d.t.txn) {
		if err := checkOverlap(d.t.txn, a); err != nil {
			return err
		}
	}
	if count(d.t.txn, tableTasks) > MaxTasks || count(d.t.txn, tableCatalogue) > MaxCatalogue {
		return refuse(CodeLimit, "a cluster can have at most %d tasks and %d catalogue entries", MaxTasks, MaxCatalogue)
	}
	return d.t.checkCatalogueLimits(&CatalogueEntry{}, false)
}

// CheckOverlap returns an error if another application has one of a's hosts or engine patterns.
func (v View) CheckOverlap(a *Application) error { return orNil(checkOverlap(v.txn, a)) }

func orNil(err *Error) error {
	if err == nil {
		return nil
	}
	return err
}

// NewTransaction returns the commands to propose, in order, to apply some commands atomically. The commit is rejected unless
// View.ConfigurationVersion still equals version.
func NewTransaction(version string, commands []Command) (stages []Command, commit Command, err error) {
	var data []byte
	for _, c := range commands {
		b, err := Encode(c)
		if err != nil {
			return nil, nil, err
		}
		data = appendBytes(data, b)
	}

	parts, hashes, rest := splitParts(data)
	for _, part := range parts {
		stages = append(stages, part)
	}
	return stages, &CommitTransaction{Version: version, Parts: hashes, Data: rest}, nil
}

// splitParts returns the parts of some data that must be staged, their hashes, and the rest, which fits into the last command.
func splitParts(data []byte) (parts []*StageTransaction, hashes [][]byte, rest []byte) {
	for ; len(data) > transactionPartBytes/2; data = data[min(len(data), transactionPartBytes):] {
		part := &StageTransaction{Data: data[:min(len(data), transactionPartBytes)]}
		parts, hashes = append(parts, part), append(hashes, part.hash())
	}
	return parts, hashes, data
}

// joinParts reverses splitParts. It reports false if a part is missing.
func joinParts(txn *memdb.Txn, hashes [][]byte, rest []byte) (data []byte, _ bool) {
	for _, hash := range hashes {
		part := get[*TransactionPart](txn, tableTransactions, string(hash))
		if part == nil {
			return nil, false
		}
		data = append(data, part.Data...)
	}
	return append(data, rest...), true
}

// TransactionPart is a piece of a transaction that is too large for one command.
type TransactionPart struct {
	Meta
	Hash []byte
	Data []byte
	At   Stamp
}

// StageTransaction stores a part of a transaction under its hash, and deletes abandoned parts.
type StageTransaction struct{ Data []byte }

func (*StageTransaction) kind() Kind { return KindStageTransaction }
func (c *StageTransaction) auditSummary() (string, string) {
	return "configuration", fmt.Sprintf("%d bytes", len(c.Data))
}

func (c *StageTransaction) hash() []byte {
	sum := sha256.Sum256(c.Data)
	return sum[:24] // The hash is shortened so that one commit can list maxTransactionParts of them.
}

func (c *StageTransaction) apply(t *tx) *Error {
	if len(c.Data) == 0 {
		return refuse(CodeInvalid, "a part of a transaction must not be empty")
	}
	forgetOld(t, tableTransactions, 0, func(p *TransactionPart) bool { return p.At.Add(transactionStagedFor) <= t.now || p.At > t.now })
	// If the table is still full, forgetOld has deleted nothing, so this rejection has written nothing.
	if count(t.txn, tableTransactions) >= maxTransactionParts {
		return refuse(CodeLimit, "too many changes of the configuration are unfinished: try again in ten minutes")
	}
	t.put(tableTransactions, &TransactionPart{Meta: t.fresh(), Hash: c.hash(), Data: c.Data, At: t.now})
	return nil
}

// CommitTransaction applies the commands that are encoded in some staged parts, followed by Data.
type CommitTransaction struct {
	Version string   // the required View.ConfigurationVersion
	Parts   [][]byte // the hashes of the staged parts
	Data    []byte
}

func (*CommitTransaction) kind() Kind                     { return KindCommitTransaction }
func (*CommitTransaction) auditSummary() (string, string) { return "configuration", "" }

func (c *CommitTransaction) apply(t *tx) *Error {
	v := View{txn: t.txn, rev: t.rev, now: t.now}
	if v.ConfigurationVersion() != c.Version {
		return refuse(CodeConflict, "the configuration was changed after it was compared, so nothing was applied")
	}
	commands, ok := c.commands(t.txn)
	if !ok {
		return refuse(CodeInvalid, "the transaction is incomplete, so nothing was applied")
	}
	draft := v.Draft()
	if err := draft.finish(commands); err != nil {
		return err
	}
	if err := checkSharedLimit(t.txn, t.now, applicationsIn(draft.t.txn)); err != nil { // The draft has no license.
		return err
	}
	// Delete the staged parts of all transactions. This commit changes the configuration version, so the others can no longer commit.
	forgetOld(t, tableTransactions, 0, func(*TransactionPart) bool { return true })
	t.committed = commands
	return nil
}

func (c *CommitTransaction) commands(txn *memdb.Txn) ([]Command, bool) {
	data, isWhole := joinParts(txn, c.Parts, c.Data)
	if !isWhole {
		return nil, false
	}

	var out []Command
	for r := (reader{b: data}); len(r.b) > 0; {
		command, err := Decode(r.bytes())
		if err != nil {
			return nil, false
		}
		out = append(out, command)
	}
	return out, true
}

// applyCommitted applies the commands of a transaction, after the CommitTransaction in commit has succeeded. It returns the rows that
// they evict.
func (f *FSM) applyCommitted(txn *memdb.Txn, commit Item, commands []Command) (evicted []Evicted) {
	for _, c := range commands {
		it := Item{Known: f.rev, Actor: commit.Actor}
		id := sha256.Sum256(slices.Concat(commit.ID[:], bigEndian(f.rev)))
		copy(it.ID[:], id[:])
		_, more := f.applyOne(txn, it, c, true) // The command cannot be rejected, because it has succeeded on the draft.
		evicted = append(evicted, more...)
	}
	return evicted
}
