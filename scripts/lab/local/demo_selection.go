//go:build linux

package local

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"slices"
	"strings"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/cluster"
)

// selectRegion selects a region over a new WebSocket if change is true, and otherwise checks that it is selected. It returns the
// engine's node.
func (d *demo) selectRegion(ctx context.Context, browser *http.Client, door *node, region string, change bool) (*node, error) {
	ws, resp, err := websocket.Dial(ctx, door.Door+"/doc/sales/ws", &websocket.DialOptions{HTTPClient: browser}) //nolint:bodyclose // ws owns it
	if err != nil {
		return nil, err
	}
	defer func() { _ = ws.CloseNow() }()
	selection, message := fmt.Sprintf(`{"region":[%q]}`, region), "{}"
	if change {
		message = `{"select":` + selection + "}"
	}
	if err := ws.Write(ctx, websocket.MessageText, []byte(message)); err != nil {
		return nil, err
	}
	_, got, err := ws.Read(ctx)
	owner := slices.IndexFunc(d.Nodes, func(n *node) bool { return n.Name == resp.Header.Get("X-Usher-Node") })
	if err != nil || owner < 0 || !strings.Contains(string(got), selection) {
		return nil, errors.Join(fmt.Errorf("%s is not selected: %s", region, got), err)
	}
	return d.Nodes[owner], nil
}

// keepSelection checks that a selection survives drain --move and then kill -9.
func (d *demo) keepSelection(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	if _, err := d.Nodes[0].client.Activate(ctx, d.Nodes[0].Name, api.StateChange{}); err != nil { // the previous step drained it
		return err
	}
	jar, _ := cookiejar.New(nil) // never fails
	browser := &http.Client{Jar: jar}
	first, err := d.selectRegion(ctx, browser, d.Nodes[0], "North", true)
	if err != nil {
		return err
	}
	if said, err := d.usher(ctx, first, "node", "drain", first.Name, "--move", "--yes").CombinedOutput(); err != nil {
		return fmt.Errorf("drain --move: %w: %s", err, said)
	}
	second, err := d.selectRegion(ctx, browser, first, "North", false)
	if err == nil {
		_, err = d.selectRegion(ctx, browser, first, "South", true)
	}
	if err != nil {
		return err
	}
	d.Say("   North moved from %s to %s with the drain", first.Name, second.Name)
	if err := errors.Join(cluster.Sleep(ctx, 2*time.Second), d.kill(ctx, second)); err != nil { // two save intervals
		return err
	}
	return cluster.Until(ctx, 10*time.Second, "the selection is on another node", func(ctx context.Context) error {
		third, err := d.selectRegion(ctx, browser, first, "South", false)
		if third == second {
			return errors.New("the killed node still responds")
		}
		if err == nil {
			d.Say("   South is still selected on %s", third.Name)
		}
		return err
	})
}
