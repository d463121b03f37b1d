package fsm

import "strings"

// SiteTagPrefix begins the tag that names a node's site, as in "site.berlin".
const SiteTagPrefix = "site."

// Site returns the name of the node's site. Nodes without a site tag form the site "", which is also the result for a nil node.
// If a node has several site tags, the first in alphabetical order applies.
func (n *Node) Site() string {
	if n == nil {
		return ""
	}
	for _, tag := range n.Tags {
		if site, ok := strings.CutPrefix(tag, SiteTagPrefix); ok && site != "" {
			return site
		}
	}
	return ""
}
