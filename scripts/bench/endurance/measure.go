//go:build linux

package endurance

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

const (
	megabyte   = 1e6
	maxProfile = 64 << 20
)

// measure waits until all sessions have ended, and takes a sample. It saves the heap profiles in the directory dir.
func (s *site) measure(ctx context.Context, round int, dir string) (sum sample, err error) {
	var profiles []string
	for i, a := range s.Agents {
		var metrics []byte
		err := cluster.Until(ctx, within, "the sessions on "+a.Name+" have ended", func(ctx context.Context) (err error) {
			metrics, err = a.Client.Metrics(ctx)
			if n := cluster.Metric(metrics, "usher_door_sessions") + cluster.Metric(metrics, "usher_door_in_flight"); n > 0 {
				return pause(ctx, fmt.Errorf("%.0f sessions and requests remain", n))
			}
			return err
		})
		if err != nil {
			return sum, err
		}
		sum[goroutines] += cluster.Metric(metrics, "go_goroutines")
		sum[series] += float64(countSeries(metrics))

		live, profile, err := liveHeap(ctx, a)
		sum[heap] += live / megabyte
		profiles = append(profiles, filepath.Join(dir, fmt.Sprintf("%s-%03d.pprof", a.Name, round)))
		if err = errors.Join(err, os.WriteFile(profiles[i], profile, 0o600), sum.addProcesses(a.PID(), s.engines[i].PID()), sum.addFiles(a)); err != nil {
			return sum, err
		}
	}
	records, err := recordBytes(ctx, profiles)
	sum[heap], sum[recordsInHeap] = sum[heap]-records/megabyte, records/megabyte
	return sum, err
}

// recordMakers matches the functions that allocate the records in the heap whose limits the manual states: the built-in engine's
// sessions, the IDs of ended sessions, audit rows, and the results of commands.
const recordMakers = `builtin\.\(\*sessions\)\.getOrCreate$|builtin\.\(\*session\)\.updateSelections$|session\.\(\*shard\)\.remember$|` +
	`fsm\.\(\*FSM\)\.audit$|fsm\.\(\*tx\)\.addChanges$|fsm\.\(\*resultMemory\)\.remember$`

// recordBytes returns the live bytes that recordMakers have allocated, according to heap profiles.
func recordBytes(ctx context.Context, profiles []string) (n float64, err error) {
	args := []string{"tool", "pprof", "-top", "-symbolize=none", "-unit=B", "-nodefraction=0", "-nodecount=0", "-focus=" + recordMakers}
	out, err := exec.CommandContext(ctx, "go", append(args, profiles...)...).CombinedOutput()
	if err == nil {
		_, rest, _ := strings.Cut(string(out), "Showing nodes accounting for ")
		total, _, _ := strings.Cut(rest, ",")
		n, err = strconv.ParseFloat(strings.TrimSuffix(total, "B"), 64)
	}
	if err != nil {
		return 0, fmt.Errorf("read the heap profiles: %w: %.500s", err, out)
	}
	return n, nil
}

func countSeries(metrics []byte) (n int) {
	for line := range strings.Lines(string(metrics)) {
		if !strings.HasPrefix(line, "#") {
			n++
		}
	}
	return n
}

// liveHeap makes an agent collect its garbage, and returns the bytes that remain and their profile.
func liveHeap(ctx context.Context, a *cluster.Agent) (n float64, profile []byte, err error) {
	client := http.Client{Timeout: within, Transport: &http.Transport{DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", a.Socket)
		}}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://localhost/v1/debug/heap?format=pprof", nil)
	if err != nil {
		return 0, nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer resp.Body.Close()
	if n, err = strconv.ParseFloat(resp.Header.Get("X-Usher-Live-Heap"), 64); err != nil {
		return 0, nil, fmt.Errorf("%s responded with %s and without the size of its heap; use a newer binary", a.Name, resp.Status)
	}
	profile, err = io.ReadAll(io.LimitReader(resp.Body, maxProfile))
	return n, profile, err
}

// addProcesses adds the memory of an agent, and the descriptors of the agent and its engine for apps.
func (s *sample) addProcesses(agent, engine int) error {
	for _, pid := range []int{agent, engine} {
		open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
		if err != nil {
			return fmt.Errorf("count descriptors: %w", err)
		}
		s[descriptors] += float64(len(open))
	}
	for i, name := range map[int]string{private: "RssAnon", resident: "VmRSS"} {
		n, err := cluster.Memory(agent, name)
		if err != nil {
			return err
		}
		s[i] += n / megabyte
	}
	return nil
}

// isRecord reports whether a name in the data directory holds records that grow up to a limit that the manual states.
func isRecord(name string) bool {
	return slices.Contains([]string{datadir.Raft, datadir.Archive, datadir.Access, datadir.Affinity, datadir.Outputs}, name)
}

// addFiles adds the blocks of a node's files and directories: its data, its libraries and the state of its engine for apps.
func (s *sample) addFiles(a *cluster.Agent) error {
	return filepath.WalkDir(a.Top(), func(path string, d fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = d.Info()
		}
		if errors.Is(err, fs.ErrNotExist) { // the agent has deleted it meanwhile
			return nil
		} else if err != nil {
			return err
		}
		i := disk
		inData, _ := filepath.Rel(a.Data(), path) // both are absolute
		if first, _, _ := strings.Cut(inData, "/"); isRecord(first) {
			i = recordsOnDisk
		}
		if stat, ok := info.Sys().(*syscall.Stat_t); ok {
			s[i] += float64(stat.Blocks) * 512 / megabyte
		}
		return nil
	})
}
