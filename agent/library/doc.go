// Package library keeps this node's replicas of libraries in sync with the cluster state, and publishes files.
//
//	publisher                     other replicas                  replicated state
//	upload -> incoming
//	StageFiles -------------------------------------------------> staged
//	offer ----------------------> fetch missing content, sync it
//	      <---------------------- "stored on disk 7"
//	PublishFiles, disks 3, 7 -----------------------------------> file versions
//	install                       install <---------------------- every replica follows the state
//
// To install a version means to make it appear at its path in the library's folder, where engines read it. In a library whose mode
// is "folder" (a shared folder), users also write to the folders directly, and the watcher publishes their changes like any others.
//
// The cluster state is authoritative, never the disk: a replica installs the versions that the state lists and fetches missing
// content from any other replica. Content is identified by its hash (see package content), so nothing is sent twice and a damaged
// file cannot spread. A replica never acts on a state older than one that it has already acted on.
package library
