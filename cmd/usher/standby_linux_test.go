package main

import (
	"bufio"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// TestLicenseOfProcesses runs three agent processes with a license for two, kills an active one with SIGKILL, and then reduces the
// license to one node. It only logs the timings, because the machine may be busy; clustertest.TestStandbyTakesOver enforces them in
// fake time.
func TestLicenseOfProcesses(t *testing.T) {
	testtier.E2E(t, "runs three agents as processes")
	k := startKillTest(t, "real")
	ready := readReady(t, bufio.NewReader(k.out))
	first, second := ready.Nodes[0], ready.Nodes[1]
	client, err := api.NewClient(api.ClientConfig{Address: second.API, Token: ready.Token})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	allow := func(nodes int) {
		t.Helper()
		cmd := k.command(t, "real", "license", "apply", "--yes", "-")
		cmd.Env = append(cmd.Env, "USHER_ADDRESS="+second.API, "USHER_TOKEN="+ready.Token)
		cmd.Stdin = strings.NewReader(fmt.Sprintf("NUMBER_OF_CLUSTER_NODES;%d\n", nodes))
		if messages, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, messages)
		}
	}
	timed := func(what string, holds func() bool) {
		t.Helper()
		began := time.Now()
		await(t, what, holds)
		t.Logf("%s after %v", what, time.Since(began).Round(time.Millisecond))
	}
	is := func(want string) func() bool {
		return func() bool {
			all, err := client.Nodes(t.Context(), api.Stale())
			if err != nil {
				return false
			}
			var states []string
			for _, n := range all.Items {
				states = append(states, string(n.State))
			}
			return strings.Join(states, " ") == want
		}
	}

	allow(2)
	timed("license for two: the last of three is on standby", is("active active standby"))

	if err := kill(first.PID); err != nil {
		t.Fatal(err)
	}
	stranger := &http.Client{Timeout: time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	timed("kill -9 of the first: a new session on the third", func() bool {
		resp, err := stranger.Get(second.Door + "/doc/sales")
		if err != nil {
			return false
		}
		resp.Body.Close()
		return resp.StatusCode == http.StatusOK && resp.Header.Get("X-Usher-Node") == ready.Nodes[2].Name
	})

	allow(1)
	timed("license for one: the last one drains", is("standby active draining"))
	if err := k.parent.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	_ = k.parent.Wait() // the demo reports that an agent was killed
	k.nothingLeft(t)
}
