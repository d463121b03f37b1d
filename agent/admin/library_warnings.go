package admin

import (
	"fmt"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/fsm"
)

func (s clusterState) libraryWarnings() []api.Warning {
	var out []api.Warning
	for _, l := range s.view.Libraries() {
		about := api.WarningObject{Kind: "library", Name: l.Name}
		if used := api.QuotaUsed(l.Bytes, l.Quota); used >= api.QuotaWarning {
			w := warning(api.WarnLibraryQuota, about, fmt.Sprintf("library %s uses %d%% of its quota", l.Name, used),
				"delete files, or raise the quota: usher library set "+l.Name+" --quota SIZE")
			if used >= api.QuotaUrgent { // Writes to the library will soon fail.
				w.Severity = api.SeverityCritical
			}
			out = append(out, w)
		}
		if l.Files > 0 && !s.hasCompleteReplica(l) {
			out = append(out, warning(api.WarnLibraryMissing, about, "no reachable replica of library "+l.Name+" has all files",
				"usher library status "+l.Name+" shows what is missing"))
		}
		for _, c := range s.view.Carriers(l.ID()) {
			out = append(out, s.replicaWarnings(l, c)...)
		}
	}
	return out
}

// unpublishedFolders counts the replicas that report unpublished files. It includes stopped replicas in folder mode, because they
// cannot report such files.
func (s clusterState) unpublishedFolders() (n int) {
	for _, l := range s.view.Libraries() {
		for _, c := range s.view.Carriers(l.ID()) {
			if library.Warns(c, api.WarnLibraryUnpublished) || l.Mode == fsm.ModeFolder && c.Stopped() != "" {
				n++
			}
		}
	}
	return n
}

// replicaWarnings returns the warnings that one node has reported about its replica of a library.
func (s clusterState) replicaWarnings(l *fsm.Library, c *fsm.Carrier) (out []api.Warning) {
	all, node := c.Warnings(), refOf(s.view, c.Node).Name
	if why := c.Stopped(); why != "" && c.Node != s.self && s.alive(c.Node) { // The affected node shows its own notice.
		all = append(all, fsm.CarrierWarning{Code: api.WarnLibraryBehind, Text: "the replica is not being updated: " + why})
	}
	for _, reported := range all {
		next := "run usher library status " + l.Name + " on " + node
		if reported.Code == api.WarnLibrarySetAside {
			next += ", copy what you need, and delete the files below " + c.Folder + "/" + fsm.OwnFolder + "/aside"
		}
		w := warning(reported.Code, api.WarningObject{Kind: "library", Name: l.Name}, fmt.Sprintf("library %s on node %s: %s", l.Name, node, reported.Text), next)
		w.ID += "/" + node
		out = append(out, w)
	}
	return out
}

// hasCompleteReplica reports whether a reachable node has all files of a library.
func (s clusterState) hasCompleteReplica(l *fsm.Library) bool {
	for _, c := range s.view.Carriers(l.ID()) {
		if c.Missing == 0 && s.alive(c.Node) {
			return true
		}
	}
	return false
}
