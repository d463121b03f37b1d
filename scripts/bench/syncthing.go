//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// syncthing is a pair of Syncthing instances on loopback that synchronize one folder and contact no other host.
type syncthing struct {
	program string
	servers []syncServer
}

type syncServer struct {
	home, folder string
	sync, gui    string // addresses
	id           string
	cmd          *exec.Cmd
}

const syncKey = "bench"

// startSyncthing starts two instances under dir.
func startSyncthing(ctx context.Context, program, dir string) (_ *syncthing, err error) {
	s := &syncthing{program: program}
	defer func() {
		if err != nil {
			s.close()
		}
	}()
	ports, err := cluster.FreePorts(ctx, 4)
	if err != nil {
		return nil, err
	}
	for i := range 2 {
		home := filepath.Join(dir, fmt.Sprint("syncthing-", i))
		one := syncServer{home: home, folder: filepath.Join(home, "folder"), sync: ports[2*i], gui: ports[2*i+1]}
		if err := os.MkdirAll(filepath.Join(one.folder, ".stfolder"), 0o700); err != nil {
			return nil, err
		}
		if out, err := exec.CommandContext(ctx, program, "--generate="+home).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("make keys of syncthing: %w: %s", err, out)
		}
		id, err := exec.CommandContext(ctx, program, "--home="+home, "--device-id").Output()
		if err != nil {
			return nil, fmt.Errorf("read the ID of a syncthing: %w", err)
		}
		one.id = strings.TrimSpace(string(id))
		s.servers = append(s.servers, one)
	}
	for i := range s.servers {
		if err := s.start(ctx, &s.servers[i]); err != nil {
			return nil, err
		}
	}
	return s, cluster.Until(ctx, 30*time.Second, "Syncthing responds", func(ctx context.Context) error {
		return s.servers[0].ask(ctx, http.MethodGet, "/rest/db/completion?folder=f&device="+s.servers[1].id)
	})
}

func (s *syncthing) start(ctx context.Context, one *syncServer) error {
	var devices, members strings.Builder
	for _, d := range s.servers {
		fmt.Fprintf(&devices, `<device id="%s" compression="metadata"><address>tcp://%s</address></device>`, d.id, d.sync)
		fmt.Fprintf(&members, `<device id="%s"></device>`, d.id)
	}
	config := fmt.Sprintf(`<configuration version="35">
<folder id="f" path="%s" type="sendreceive" rescanIntervalS="3600" fsWatcherEnabled="false">%s</folder>%s
<gui enabled="true"><address>%s</address><apikey>%s</apikey></gui>
<options><listenAddress>tcp://%s</listenAddress><globalAnnounceEnabled>false</globalAnnounceEnabled><localAnnounceEnabled>false</localAnnounceEnabled>
<relaysEnabled>false</relaysEnabled><natEnabled>false</natEnabled><startBrowser>false</startBrowser><urAccepted>-1</urAccepted>
<crashReportingEnabled>false</crashReportingEnabled><autoUpgradeIntervalH>0</autoUpgradeIntervalH></options>
</configuration>`, one.folder, members.String(), devices.String(), one.gui, syncKey, one.sync)
	if err := os.WriteFile(filepath.Join(one.home, "config.xml"), []byte(config), 0o600); err != nil {
		return err
	}
	one.cmd = exec.CommandContext(ctx, s.program, "--home="+one.home, "--no-browser", "--no-restart")
	one.cmd.Env = append(os.Environ(), "STNOUPGRADE=1", "STMONITORED=yes") // disables the monitor process
	return one.cmd.Start()
}

// ask calls the instance's REST API and returns an error unless the status is 200.
func (s *syncServer) ask(ctx context.Context, method, path string) error {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+s.gui+path, nil)
	if err != nil {
		return err
	}
	req.Header.Set("X-API-Key", syncKey)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", path, resp.Status)
	}
	return nil
}

func (s *syncthing) close() {
	for _, one := range s.servers {
		if one.cmd != nil && one.cmd.Process != nil {
			one.cmd.Process.Kill() //nolint:errcheck // an error means that it has already exited
			one.cmd.Wait()         //nolint:errcheck // it was killed
		}
	}
}

// carry moves the files into the first instance's folder, triggers a scan, and measures from then until the second instance has
// them all.
func (s *syncthing) carry(ctx context.Context, source string) (transfer, error) {
	from, to := s.servers[0], s.servers[1]
	all, err := os.ReadDir(source)
	if err != nil {
		return transfer{}, err
	}
	for _, e := range all {
		if err := os.Rename(filepath.Join(source, e.Name()), filepath.Join(from.folder, e.Name())); err != nil {
			return transfer{}, err
		}
	}
	pids := []int{from.cmd.Process.Pid, to.cmd.Process.Pid}
	before, err := cluster.CPUTime(ctx, pids...)
	if err != nil {
		return transfer{}, err
	}
	began := time.Now()
	if err := from.ask(ctx, http.MethodPost, "/rest/db/scan?folder=f"); err != nil {
		return transfer{}, err
	}
	for _, e := range all {
		for {
			if _, err := os.Stat(filepath.Join(to.folder, e.Name())); err == nil {
				break // the file has arrived, because Syncthing gives it its final name only when it is complete
			} else if !errors.Is(err, os.ErrNotExist) {
				return transfer{}, err
			}
			if err := cadence.Sleep(ctx, time.Millisecond); err != nil {
				return transfer{}, err
			}
		}
	}
	took := time.Since(began)
	after, err := cluster.CPUTime(ctx, pids...)
	if err != nil {
		return transfer{}, err
	}
	for _, e := range all { // free the space for the next round
		err = errors.Join(err, os.Remove(filepath.Join(from.folder, e.Name())))
	}
	return transfer{took, after - before}, err
}
