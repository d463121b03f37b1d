package fsm

import (
	"encoding/binary"
	"fmt"
	"iter"

	"github.com/hashicorp/go-memdb"

	"github.com/ushercluster/usher/fsm/unicode15"
)

// Rows are encoded as arrays in field order: fields are only ever appended.
// A row that has been stored is never changed; commands store a changed copy.

// The names of the state's tables. Snapshots and the hash use the order of tables(), not this one.
const (
	tableCluster          = "cluster"
	tableSettings         = "settings"
	tableNodes            = "nodes"
	tableRemoved          = "removed"
	tableJoinTokens       = "join_tokens"
	tableTokens           = "tokens"
	tableDataKeys         = "data_keys"
	tableSecrets          = "secrets"
	tableTasks            = "tasks"
	tableOccurrences      = "occurrences"
	tableFailures         = "failures"
	tableAudit            = "audit"
	tableRules            = "rules"
	tableDrains           = "drains"
	tableUses             = "token_uses"
	tableAuthority        = "authority"
	tableCredentials      = "credentials"
	tableLicense          = "license"
	tableTwins            = "license_twins"
	tableSeatCount        = "seat_count"
	tableAssignments      = "assignments"
	tableSeats            = "seats"
	tableHeldSeats        = "held_seats"
	tablePasses           = "passes"
	tableSeatLeases       = "seat_leases"
	tableClock            = "clock"
	tableAcknowledgements = "acknowledgements"
	tableKeyed            = "keyed_results"
	tableLibraries        = "libraries"
	tableFiles            = "files"
	tableCarriers         = "carriers"
	tableStaged           = "staged_files"
	tableTaskFiles        = "task_files"
	tableRetention        = "retention"
	tableOneWriter        = "one_writer"
	tableHomes            = "homes"
	tableDeployments      = "deployments"

	tableApplications = "applications"

	tableProviders = "providers"
	tableSignOuts  = "sign_outs"
	tableGrants    = "grants"
	tableUsers     = "users"

	tableUserTokens = "user_tokens"
	tableLogouts    = "logouts"

	tableConsoleSignOuts = "console_sign_outs"

	tableInterruptions = "interruptions"

	tableTransactions = "transaction_parts"

	tableEngines     = "engines"
	tableRestarts    = "restarts"
	tableFormerNodes = "former_nodes"

	tableSilences  = "silences"
	tableAlarmTest = "alarm_test"
	tableReceivers = "receivers"
	tableAlerts    = "alerts"
	tableCatalogue = "catalogue"

	tableSeatGroups = "seat_groups"

	tableCertificates = "certificates"

	indexID      = "id"
	indexName    = "name"    // nodes by name
	indexOpen    = "open"    // occurrences that are not terminal
	indexFree    = "free"    // quarantined assignments, by the time they become free
	indexClient  = "client"  // held seats by client
	indexEnded   = "ended"   // occurrences that are terminal, by when they ended
	indexFailed  = "failed"  // occurrences that failed
	indexAfter   = "after"   // tasks by their upstream tasks
	indexCommand = "command" // results by the command's ID
	indexOwner   = "owner"   // grants by application
	indexChanged = "changed" // files by library and the revision of the present version
)

// table describes one table of the state. A new table needs a row type, commands, an API route and an entry in tables.
type table struct {
	name   string
	number byte // in snapshots; append only
	make   func() any
	key    func(row any) []byte // nil for the audit table, which is stored in the journal
	cached bool                 // also written to state.cache
	in     Tables               // the bit that readers watch; 0 if the table cannot be watched
	holds  string               // description for docs/dev/state.md
}

func tables() []table {
	return []table{
		{tableCluster, 1, func() any { return new(Cluster) }, func(any) []byte { return []byte("cluster") }, true, InCluster,
			"The UUID, name, CA certificates, public recovery key and feature level (one row)"},
		{tableSettings, 2, func() any { return new(Setting) }, func(r any) []byte { return []byte(r.(*Setting).Key) }, true, InSettings,
			"Settings that operators have set"},
		{tableNodes, 3, func() any { return new(Node) }, func(r any) []byte { return []byte(r.(*Node).ID) }, true, InNodes,
			"Members, with name, address, state, weight, tags, keys, last start and engines"},
		{tableRemoved, 4, func() any { return new(Removed) }, func(r any) []byte { return []byte(r.(*Removed).ID) }, true, 0,
			"IDs of removed nodes, which can never join again"},
		{tableJoinTokens, 5, func() any { return new(JoinToken) }, func(r any) []byte { return []byte(r.(*JoinToken).ID) }, false, InJoinTokens,
			"Join tokens: hash, uses and expiry"},
		{tableTokens, 6, func() any { return new(Token) }, func(r any) []byte { return []byte(r.(*Token).ID) }, true, InTokens,
			"API tokens: hash, role, expiry and scope"},
		{tableDataKeys, 7, func() any { return new(DataKey) }, func(r any) []byte { return bigEndian(r.(*DataKey).ID) }, true, 0,
			"Keys that encrypt secrets, wrapped for each node"},
		{tableSecrets, 8, func() any { return new(Secret) }, func(r any) []byte { return []byte(r.(*Secret).Name) }, true, 0,
			"The CA key, cookie keys, secret settings and task secrets, all encrypted"},
		{tableTasks, 9, func() any { return new(Task) }, func(r any) []byte { return []byte(r.(*Task).Name) }, false, InTasks,
			"Task definitions"},
		{tableOccurrences, 10, func() any { return new(Occurrence) }, func(r any) []byte { return occurrenceKey(r.(*Occurrence)) }, false, InOccurrences,
			"Task runs and their results"},
		{tableDrains, 13, func() any { return new(Drain) }, func(r any) []byte { return []byte(r.(*Drain).ID) }, true, 0,
			"The state that a draining node enters after its last session"},
		{tableAudit, 11, func() any { return new(Audit) }, nil, false, InAudit,
			"Commands from people and from programs with tokens"},
		{tableRules, 12, func() any { return new(Rule) }, func(r any) []byte { return []byte(r.(*Rule).Name) }, true, InRules,
			"Placement rules for documents and tasks"},
		{tableUses, 14, func() any { return new(TokenUse) }, func(r any) []byte { return []byte(r.(*TokenUse).ID) }, false, 0,
			"Time and address of each API token's last use, accurate to a few minutes"},
		{tableAuthority, 15, func() any { return new(Authority) }, func(any) []byte { return []byte(tableAuthority) }, true, InAuthority,
			"Progress of a CA replacement (one row)"},
		{tableCredentials, 16, func() any { return new(Credential) }, func(r any) []byte { return []byte(r.(*Credential).ID) }, true, InAuthority,
			"Each node's certificate and trusted CAs"},
		{tableLicense, 17, func() any { return new(License) }, func(r any) []byte { return bigEndian(r.(*License).Number) }, true, InLicense,
			"Licenses; the latest one is in effect"},
		{tableTwins, 18, func() any { return new(LicenseTwin) }, func(r any) []byte { return []byte(r.(*LicenseTwin).Cluster) }, true, InLicense,
			"Other clusters that have proved that they hold the same license"},
		{tableSeatCount, 19, func() any { return new(SeatCount) }, func(any) []byte { return []byte(tableSeatCount) }, true, 0,
			"The number of seats taken (one row)"},
		{tableAssignments, 20, func() any { return new(Assignment) }, func(r any) []byte { a := r.(*Assignment); return assignmentKey(a.Kind, a.User, a.Document) }, true, InSeats,
			"Seats assigned to users"},
		{tableSeats, 21, func() any { return new(Seat) }, func(r any) []byte { id := r.(*Seat).Session; return id[:] }, false, InSeats,
			"Seats of open sessions"},
		{tableHeldSeats, 22, func() any { return new(HeldSeat) }, func(r any) []byte { return r.(*HeldSeat).key() }, false, 0,
			"Seats of sessions that ended early, until they are free"},
		{tablePasses, 23, func() any { return new(Pass) }, func(r any) []byte { return bigEndian(r.(*Pass).Created) }, false, 0,
			"Consumed usage passes"},
		{tableSeatLeases, 24, func() any { return new(SeatLease) }, func(r any) []byte { return []byte(r.(*SeatLease).Node) }, false, 0,
			"Seats that nodes may hand out without a quorum"},
		{tableClock, 25, func() any { return new(Clock) }, func(any) []byte { return []byte(tableClock) }, false, 0,
			"How far the state's clock has jumped (one row)"},
		{tableAcknowledgements, 26, func() any { return new(Acknowledgement) }, func(r any) []byte { return []byte(r.(*Acknowledgement).Warning) }, true, 0,
			"Acknowledged warnings"},
		{tableKeyed, 27, func() any { return new(KeyedResult) }, func(r any) []byte { return bigEndian(r.(*KeyedResult).Number) }, false, 0,
			"Results of commands with an `Idempotency-Key`"},
		{tableLibraries, 28, func() any { return new(Library) }, func(r any) []byte { return []byte(r.(*Library).Name) }, true, InLibraries,
			"Replicated folders"},
		{tableFiles, 29, func() any { return new(File) }, func(r any) []byte { f := r.(*File); return fileKey(f.Library, f.Path) }, false, InFiles,
			"Library files, each with its current version and up to five past ones"},
		{tableCarriers, 30, func() any { return new(Carrier) }, func(r any) []byte { c := r.(*Carrier); return replicaKey(c.Library, c.Node) }, false, InLibraries,
			"The progress of each library replica"},
		{tableStaged, 31, func() any { return new(Staged) }, func(r any) []byte { s := r.(*Staged); return stagedKey(s.Publication, s.Part) }, false, 0,
			"File changes whose content is still being replicated"},
		{tableTaskFiles, 32, func() any { return new(TaskFiles) }, func(r any) []byte { return []byte(r.(*TaskFiles).Task) }, false, InTasks,
			"Library files that tasks write, and what they last published"},
		{tableOneWriter, 70, func() any { return new(OneWriter) }, func(r any) []byte { return bigEndian(r.(*OneWriter).Library) },
			true, InLibraries, "Each library's patterns of files with one writer, and its latest lost homes"},
		{tableHomes, 71, func() any { return new(Home) }, func(r any) []byte { h := r.(*Home); return fileKey(h.Library, h.Document) },
			false, InLibraries, "The node that may write each document's files, and its fence"},
		{tableRetention, 72, func() any { return new(Retention) }, func(r any) []byte { return bigEndian(r.(*Retention).Library) },
			false, InLibraries, "How long each library keeps deleted files, and how far back its history is complete"},
		{tableApplications, 33, func() any { return new(Application) }, func(r any) []byte { return []byte(r.(*Application).Name) }, true, InApplications,
			"Web applications, with their hosts, engines and settings"},
		{tableProviders, 34, func() any { return new(Provider) }, func(r any) []byte { return []byte(r.(*Provider).Name) }, true, InSignIns,
			"Identity providers"},
		{tableSignOuts, 35, func() any { return new(SignOuts) }, func(r any) []byte { return []byte(r.(*SignOuts).User) }, true, InSignIns,
			"Sign-outs of users, kept for at least a week"},
		{tableGrants, 36, func() any { return new(Grant) }, func(r any) []byte { return []byte(r.(*Grant).Name) }, true, InGrants,
			"Who may open which documents and paths"},
		{tableUsers, 44, func() any { return new(User) }, func(r any) []byte { return []byte(r.(*User).Name) }, true, InSignIns,
			"Local users, with groups and password hashes"},
		{tableUserTokens, 45, func() any { return new(UserToken) }, func(r any) []byte { return []byte(r.(*UserToken).ID) }, true, InSignIns,
			"Tokens with which programs act for a user: hash, groups and expiry"},
		{tableLogouts, 46, func() any { return new(Logout) }, func(r any) []byte { return bigEndian(r.(*Logout).Of) }, true, InSignIns,
			"Logouts reported by the identity provider, kept for at least a week"},
		{tableEngines, 37, func() any { return new(EngineWish) }, func(r any) []byte { return []byte(r.(*EngineWish).ID) }, true, InNodes,
			"Engines that are drained or weighted individually"},
		{tableSilences, 38, func() any { return new(Silence) }, func(r any) []byte { return []byte(r.(*Silence).Warning) }, true, 0,
			"Silenced warnings"},
		{tableAlarmTest, 39, func() any { return new(AlarmTest) }, func(any) []byte { return []byte(tableAlarmTest) }, false, 0,
			"When the test alarm ends (one row)"},
		{tableReceivers, 61, func() any { return new(Receiver) }, func(r any) []byte { return []byte(r.(*Receiver).Name) }, true, 0,
			"Receivers of warnings, and how far each has been notified"},
		{tableAlerts, 62, func() any { return new(Alert) }, func(r any) []byte { return bigEndian(r.(*Alert).Began) }, false, 0,
			"Warnings that have begun, until every receiver has been notified of their end"},
		{tableCatalogue, 40, func() any { return new(CatalogueEntry) }, func(r any) []byte { return []byte(r.(*CatalogueEntry).Document) }, false, InCatalogue,
			"Titles, descriptions, categories and images of documents in the portal"},
		{tableSeatGroups, 41, func() any { return new(SeatGroup) }, func(r any) []byte { return []byte(r.(*SeatGroup).Group) }, false, InLicense,
			"Groups whose members get named seats"},
		{tableCertificates, 60, func() any { return new(Certificate) }, func(r any) []byte { return []byte(r.(*Certificate).Name) }, true, InCertificates,
			"Certificates that the doors share, and the progress of ACME orders"},
		{tableTransactions, 55, func() any { return new(TransactionPart) }, func(r any) []byte { return r.(*TransactionPart).Hash }, false, 0,
			"Parts of a large `usher cluster apply` that is not committed yet"},
		{tableRestarts, 80, func() any { return new(Restart) }, func(r any) []byte { return []byte(r.(*Restart).ID) }, true, InNodes,
			"Planned restarts, with the state to which each node returns"},
		{tableFormerNodes, 81, func() any { return new(FormerNode) }, func(r any) []byte { return []byte(r.(*FormerNode).Name) }, false, 0,
			"Nodes that a recovery or a restore has removed, whose names pass on their configuration"},
		{tableDeployments, 84, func() any { return new(Deployments) }, func(r any) []byte { return []byte(r.(*Deployments).App) }, false, 0,
			"Each app's last five deployments, with their results and the revisions of their code and data"},
		{tableFailures, 90, func() any { return new(Failures) }, func(r any) []byte { return []byte(r.(*Failures).Task) }, false, InOccurrences,
			"Each task's failed runs that no later run has made up for"},
		{tableConsoleSignOuts, 95, func() any { return new(ConsoleSignOuts) },
			func(r any) []byte { return []byte(r.(*ConsoleSignOuts).Actor) }, true, 0,
			"The latest sign-outs from the console of each API token and each user of a socket"},
		{tableInterruptions, 96, func() any { return new(Interruption) },
			func(r any) []byte { return []byte(interruptionKey(r.(*Interruption).Node, r.(*Interruption).Task)) }, false, InOccurrences,
			"Direct programs whose node may have work that is not published"},
	}
}

// rowKeys and tableSets map a table's name to its key function and to its Tables bit.
var rowKeys, tableSets = func() (map[string]func(any) []byte, map[string]Tables) {
	keys, sets := map[string]func(any) []byte{}, map[string]Tables{}
	for _, t := range tables() {
		keys[t.name], sets[t.name] = t.key, t.in
	}
	return keys, sets
}()

func schema() *memdb.DBSchema {
	s := &memdb.DBSchema{Tables: map[string]*memdb.TableSchema{}}
	for _, t := range tables() {
		if t.key == nil {
			continue
		}
		s.Tables[t.name] = &memdb.TableSchema{Name: t.name, Indexes: map[string]*memdb.IndexSchema{
			indexID: {Name: indexID, Unique: true, Indexer: keyIndex{func(r any) ([]byte, bool) { return t.key(r), true }}},
		}}
	}
	s.Tables[tableNodes].Indexes[indexName] = &memdb.IndexSchema{
		Name: indexName, Unique: true,
		Indexer: keyIndex{func(r any) ([]byte, bool) { return []byte(unicode15.ToLower(r.(*Node).Name)), true }},
	}
	s.Tables[tableOccurrences].Indexes[indexOpen] = &memdb.IndexSchema{
		Name: indexOpen, Unique: true, AllowMissing: true,
		Indexer: keyIndex{func(r any) ([]byte, bool) {
			o := r.(*Occurrence)
			return occurrenceKey(o), !o.State.Terminal()
		}},
	}
	s.Tables[tableOccurrences].Indexes[indexEnded] = &memdb.IndexSchema{
		Name: indexEnded, Unique: true, AllowMissing: true,
		Indexer: keyIndex{func(r any) ([]byte, bool) {
			o := r.(*Occurrence)
			return append(bigEndian(uint64(o.Ended)), occurrenceKey(o)...), o.State.Terminal()
		}},
	}
	s.Tables[tableOccurrences].Indexes[indexFailed] = &memdb.IndexSchema{
		Name: indexFailed, Unique: true, AllowMissing: true,
		Indexer: keyIndex{func(r any) ([]byte, bool) {
			o := r.(*Occurrence)
			return occurrenceKey(o), o.State.Failed()
		}},
	}
	s.Tables[tableTasks].Indexes[indexAfter] = &memdb.IndexSchema{
		Name: indexAfter, AllowMissing: true, Indexer: upstreamIndex{},
	}
	s.Tables[tableAssignments].Indexes[indexFree] = &memdb.IndexSchema{
		Name: indexFree, Unique: true, AllowMissing: true,
		Indexer: keyIndex{func(r any) ([]byte, bool) {
			a := r.(*Assignment)
			return append(bigEndian(uint64(a.Free)), assignmentKey(a.Kind, a.User, a.Document)...), a.Free != 0
		}},
	}
	s.Tables[tableFiles].Indexes[indexChanged] = &memdb.IndexSchema{
		Name: indexChanged, Unique: true,
		Indexer: keyIndex{func(r any) ([]byte, bool) {
			f := r.(*File)
			return append(append(bigEndian(f.Library), bigEndian(f.Modified)...), f.Path...), true
		}},
	}
	s.Tables[tableGrants].Indexes[indexOwner] = &memdb.IndexSchema{
		Name: indexOwner, Indexer: keyIndex{func(r any) ([]byte, bool) { return []byte(r.(*Grant).Application), true }},
	}
	s.Tables[tableKeyed].Indexes[indexCommand] = &memdb.IndexSchema{
		Name: indexCommand, Unique: true,
		Indexer: keyIndex{func(r any) ([]byte, bool) { id := r.(*KeyedResult).ID; return id[:], true }},
	}
	s.Tables[tableHeldSeats].Indexes[indexClient] = &memdb.IndexSchema{
		Name: indexClient, Unique: true,
		Indexer: keyIndex{func(r any) ([]byte, bool) {
			h := r.(*HeldSeat)
			return append([]byte(h.Client+"\x00"), h.key()...), true
		}},
	}
	return s
}

// keyIndex indexes rows by a key function. A lookup passes the key, or a prefix of it, as a string, a uint64 (encoded big-endian)
// or bytes.
type keyIndex struct{ key func(row any) ([]byte, bool) }

// terminated appends a zero byte to a key, so that no key is a prefix of another. Names cannot contain zero bytes. Fixed-width
// numbers do not need the terminator, but it does no harm.
func terminated(b []byte) []byte { return append(b[:len(b):len(b)], 0) }

// FromObject implements memdb.SingleIndexer.
func (k keyIndex) FromObject(row any) (bool, []byte, error) {
	b, ok := k.key(row)
	if !ok {
		return false, nil, nil
	}
	return true, terminated(b), nil
}

// FromArgs implements memdb.Indexer.
func (k keyIndex) FromArgs(args ...any) ([]byte, error) {
	b, err := keyOf(args)
	return terminated(b), err
}

// PrefixFromArgs implements memdb.PrefixIndexer.
func (k keyIndex) PrefixFromArgs(args ...any) ([]byte, error) { return keyOf(args) }

func keyOf(args []any) ([]byte, error) {
	if len(args) != 1 {
		return nil, fmt.Errorf("look-up with %d keys", len(args))
	}
	switch v := args[0].(type) {
	case string:
		return []byte(v), nil
	case uint64:
		return bigEndian(v), nil
	case []byte:
		return v, nil
	}
	return nil, fmt.Errorf("look-up by %T", args[0])
}

// upstreamIndex indexes a task under each of its upstream tasks.
type upstreamIndex struct{ keyIndex }

// FromObject implements memdb.MultiIndexer.
func (upstreamIndex) FromObject(row any) (bool, [][]byte, error) {
	var out [][]byte
	for _, name := range row.(*Task).Upstream() {
		out = append(out, terminated([]byte(name)))
	}
	return len(out) > 0, out, nil
}

func bigEndian(v uint64) []byte { return binary.BigEndian.AppendUint64(nil, v) }

func occurrenceKey(o *Occurrence) []byte { return dueKey(o.Task, o.Due) }

func dueKey(task string, due Stamp) []byte {
	return binary.BigEndian.AppendUint64(append([]byte(task), 0), uint64(due))
}

// get returns the row with the given key, or nil. It panics if the table does not exist, which is a bug in this package.
func get[T any](txn *memdb.Txn, table string, key any) T {
	var zero T
	raw, err := txn.First(table, indexID, key)
	if err != nil {
		panic(err)
	}
	if raw == nil {
		return zero
	}
	return raw.(T)
}

// each iterates over a table in key order. The table must not change during the iteration; use all in that case.
func each[T any](txn *memdb.Txn, table string) iter.Seq[T] {
	return scan[T](txn, table, indexID+"_prefix", []byte(nil))
}

// rowsFrom iterates over the rows of a table in the order of an index, beginning at a key.
func rowsFrom[T any](txn *memdb.Txn, table, index string, key []byte) iter.Seq[T] {
	return func(yield func(T) bool) {
		it, err := txn.LowerBound(table, index, key)
		if err != nil {
			panic(err)
		}
		for raw := it.Next(); raw != nil; raw = it.Next() {
			if !yield(raw.(T)) {
				return
			}
		}
	}
}

func scan[T any](txn *memdb.Txn, table, index string, key any) iter.Seq[T] {
	return func(yield func(T) bool) {
		it, err := txn.Get(table, index, key)
		if err != nil {
			panic(err)
		}
		for raw := it.Next(); raw != nil; raw = it.Next() {
			if !yield(raw.(T)) {
				return
			}
		}
	}
}

// all returns the rows of a table in key order.
func all[T any](txn *memdb.Txn, table string) []T {
	var out []T
	for r := range each[T](txn, table) {
		out = append(out, r)
	}
	return out
}

func count(txn *memdb.Txn, table string) int {
	n := 0
	for range each[any](txn, table) {
		n++
	}
	return n
}

func collect[T any](seq iter.Seq[T]) []T {
	var out []T
	for r := range seq {
		out = append(out, r)
	}
	return out
}

// first collects at most n rows.
func first[T any](n int, seq iter.Seq[T]) []T {
	var out []T
	for r := range seq {
		if len(out) == n {
			break
		}
		out = append(out, r)
	}
	return out
}

// occurrencesOf returns a task's occurrences, sorted by due time.
func occurrencesOf(txn *memdb.Txn, task string) []*Occurrence {
	return collect(scan[*Occurrence](txn, tableOccurrences, indexID+"_prefix", append([]byte(task), 0)))
}

// openOf returns a task's unfinished occurrences, sorted by due time.
func openOf(txn *memdb.Txn, task string) []*Occurrence {
	return collect(scan[*Occurrence](txn, tableOccurrences, indexOpen+"_prefix", append([]byte(task), 0)))
}
