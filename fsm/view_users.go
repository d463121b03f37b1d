package fsm

import "slices"

// ExpectsUsers reports whether the cluster has an engine or an application. One without any only schedules tasks or replicates files, so
// it is no fault that its doors admit no one.
func (v View) ExpectsUsers() bool {
	return len(v.Applications()) > 0 || slices.ContainsFunc(v.Nodes(), func(n *Node) bool { return len(n.Engines) > 0 })
}
