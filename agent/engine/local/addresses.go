package local

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/engine"
)

// rivalsEvery is less than the minute for which a notice lasts, so the warning ends by itself with its cause or with the engine.
const rivalsEvery = 20 * time.Second

// watchAddresses warns while the engine's name stands for several machines. Each node keeps the one that it has last reached, so two nodes
// may take a user to different ones.
func (e *Engine) watchAddresses(ctx context.Context) error {
	u, n := e.Config().URL, e.options.Node
	_, notLiteral := netip.ParseAddr(u.Hostname())
	hasName := notLiteral != nil && !engine.IsLoopback(u)

	for hasName && cadence.Sleep(ctx, rivalsEvery) == nil {
		rivals := e.options.Rivals(u.Hostname())
		if len(rivals) > 0 {
			n.Notices.Set("addresses of engine "+e.Name(), fmt.Sprintf("%s finds several addresses for engine %s at %s (%s), so nodes may "+
				"take a user to different machines: if they are different servers, add each as an engine", n.Name(), e.Name(), u,
				strings.Join(rivals, ", ")), n.Now())
		}
	}

	<-ctx.Done()
	return nil
}
