package apps

import "golang.org/x/sys/unix"

const canExchange = true

// exchange swaps two entries atomically. If one of them is a link, it moves the link.
func exchange(a, b string) error {
	return unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE)
}
