package api

import "cmp"

// Site summarizes the nodes that have the same tag site.NAME.
type Site struct {
	Name       string `json:"name"` // "" for the nodes without a site tag
	Nodes      int    `json:"nodes"`
	NodesAlive int    `json:"nodes_alive"`
	Voters     int    `json:"voters"`
	Sessions   int    `json:"sessions"`
	// HoldsQuorum means that the voters in the other sites are too few for a quorum.
	HoldsQuorum bool `json:"holds_quorum"`
}

// Label returns the site's name for display.
func (s Site) Label() string { return cmp.Or(s.Name, "(untagged)") }
