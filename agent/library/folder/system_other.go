//go:build !linux

package folder

import (
	"context"
	"errors"
	"os"
)

func exchangeFiles(*os.File, string, *os.File, string) error { return errors.ErrUnsupported }

func moveNew(*os.File, string, *os.File, string) error { return errors.ErrUnsupported }

func moveFile(*os.File, string, *os.File, string) error { return errors.ErrUnsupported }

// isReadOnly is false, because on this system only an attempt shows whether a directory can be changed.
func isReadOnly(string) bool { return false }

// delayWriters does nothing, because only Linux can make a writer wait instead of fail.
func delayWriters(context.Context, *os.File) (admit func() bool) { return func() bool { return false } }

func startWriteOut(*os.File) {}

func syncSystem(string) error { return errors.ErrUnsupported }

// createdAt is 0, because this system has no inode numbers, or does not reuse them.
func createdAt(string) int64 { return 0 }

// notifier reports no events on this system, so changes are found by periodic scans alone.
type notifier struct{}

func newNotifier(string) notifier { return notifier{} }

func (notifier) add(string) bool { return false }

func (notifier) drain() bool { return false }

func (notifier) restart() {}

func (notifier) prune() {}

func (notifier) take(func(dir, base string) string) ([]string, bool) { return nil, false }

func (notifier) isUnclosed(string) bool { return false }

func (notifier) close() {}

// ShareLike does nothing on this system, which has no default ACLs.
func ShareLike(_, _ string) error { return nil }
