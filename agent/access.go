package agent

import (
	"path/filepath"

	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/datadir"
)

// accessConfig configures the node's access audit log, which records who opened which document.
func accessConfig(n *node.Node, dataDir string) audit.Config {
	const about = "access audit log"
	return audit.Config{
		Dir: filepath.Join(dataDir, datadir.Access),
		Limits: func() audit.Limits {
			v := n.View()
			return audit.Limits{Keep: v.Duration("audit.access_keep"), Size: v.Int("audit.access_size")}
		},
		Now: n.Now, Log: logs.For(n.Log, "access record"),
		Notice: func(text string) {
			if text == "" {
				n.Notices.Clear(about)
				return
			}
			n.Notices.Keep(about, text, n.Now())
		},
	}
}
