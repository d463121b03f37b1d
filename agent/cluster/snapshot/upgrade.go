package snapshot

import (
	"context"
	"fmt"
	"time"
)

const upgradeRetry = 30 * time.Second // a retry renews the warning about a failure before that warning expires

// beforeUpgrades is the series of snapshots with which a cluster can return to an older version. It is never pruned.
func (s *Saver) beforeUpgrades() series { return series{s.dir, "before-upgrade-" + s.prefix(), suffix} }

// SavedAtLevel reports whether the snapshot that must precede a raise of the feature level has been saved at the given level. If
// not, it requests that snapshot. It does not block, so a disk that hangs cannot stop the leader's other duties.
func (s *Saver) SavedAtLevel(level uint32) bool {
	if s.savedLevel.Load() == level {
		return true
	}
	select {
	case s.upgrading <- level:
	default:
	}
	return false
}

// RunUpgrades saves the snapshots that SavedAtLevel requests, until ctx ends.
func (s *Saver) RunUpgrades(ctx context.Context) error {
	for {
		select {
		case level := <-s.upgrading:
			s.saveAtLevel(ctx, level)
		case <-ctx.Done():
			return nil
		}
		select {
		case <-time.After(upgradeRetry):
		case <-ctx.Done():
		}
	}
}

// saveAtLevel saves one snapshot, and warns if that fails or hangs.
func (s *Saver) saveAtLevel(ctx context.Context, level uint32) {
	const about = "snapshot before upgrade"
	stays := fmt.Sprintf("the feature level stays at %d until %s can save a snapshot: ", level, s.Name())
	done := make(chan error)
	go func() {
		err := s.checkMounted()
		if err == nil {
			_, err = s.save(ctx, s.beforeUpgrades(), s.Now())
		}
		done <- err
	}()
	for {
		select {
		case <-time.After(upgradeRetry):
			s.Notices.Set(about, stays+"it is still writing to "+s.dir, s.Now())
		case err := <-done:
			if err != nil {
				s.Log.Error().Err(err).Msg("cannot save a snapshot before raising the feature level")
				s.Notices.Set(about, stays+err.Error(), s.Now())
				return
			}
			s.Notices.Clear(about)
			s.savedLevel.Store(level)
			return
		}
	}
}
