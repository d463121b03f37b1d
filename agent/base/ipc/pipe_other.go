//go:build !windows

package ipc

import (
	"context"
	"errors"
	"net"
)

var errNoPipes = errors.New("named pipes exist only on Windows")

func listenPipe(string) (net.Listener, error) { return nil, errNoPipes }

func dialPipe(context.Context, string) (net.Conn, error) { return nil, errNoPipes }
