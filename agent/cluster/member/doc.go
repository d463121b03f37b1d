// Package member manages a node's membership in its cluster, from admission to removal.
//
//	JoinHandler     admits new nodes
//	RollbackGuard   checks at startup that the data directory was not rolled back
//	ReportStart     records each start in the node table
//	Certificate     renews this node's certificate
//	Dialer          connects to other nodes by ID
//	Removals        notices this node's removal and disconnects other removed nodes
//
// The agent creates these types by filling in their exported fields.
package member
