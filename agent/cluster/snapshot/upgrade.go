package snapshot

import (
	"context"
	"fmt"
	"time"
)

// beforeUpgrades is the series of snapshots with which a cluster can return to an older version. It is never pruned.
func (s *Saver) beforeUpgrades() series { return series{s.dir, "before-upgrade-" + s.prefix(), suffix} }

// SavedAtLevel reports whether a snapshot has been saved for leaving the given feature level, and requests one if not. It does not
// block, so a disk that hangs cannot stop the leader's other duties.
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
	const about, retry = "snapshot before upgrade", 30 * time.Second
	for {
		select {
		case level := <-s.upgrading:
			if _, err := s.save(ctx, s.beforeUpgrades(), s.Now()); err != nil {
				s.Log.Error().Err(err).Msg("cannot save a snapshot before raising the feature level")
				s.Notices.Set(about, fmt.Sprintf("the feature level stays at %d until %s can save a snapshot: %v", level, s.Name(), err), s.Now())
			} else {
				s.Notices.Clear(about)
				s.savedLevel.Store(level)
			}
		case <-ctx.Done():
			return nil
		}
		select {
		case <-time.After(retry):
		case <-ctx.Done():
		}
	}
}
