package h2

import "encoding/binary"

// Kinds of frames (RFC 9113 6).
const (
	frameData = iota
	frameHeaders
	framePriority
	frameReset
	frameSettings
	framePushPromise
	framePing
	frameGoAway
	frameWindowUpdate
	frameContinuation
)

// Bits of a frame header's flags. Their meaning depends on the kind of frame.
const (
	flagEndStream  = 0x1
	flagAck        = 0x1
	flagEndHeaders = 0x4
	flagPadded     = 0x8
	flagPriority   = 0x20
)

// Settings (RFC 9113 6.5.2, RFC 8441 3).
const (
	settingEnablePush      = 0x2
	settingMaxStreams      = 0x3
	settingInitialWindow   = 0x4
	settingMaxFrame        = 0x5
	settingMaxHeadList     = 0x6
	settingConnectProtocol = 0x8
)

const (
	preface     = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
	headerLen   = 9
	maxFrame    = 16 << 10 // the largest frame that the server accepts, and a size that every peer must accept
	firstWindow = 1<<16 - 1
	maxWindow   = 1<<31 - 1
	maxStreamID = 1<<31 - 1
)

// code is an HTTP/2 error code (RFC 9113 7).
type code uint32

const (
	noError          code = 0x0
	protocolError    code = 0x1
	internalError    code = 0x2
	flowControlError code = 0x3
	streamClosed     code = 0x5
	frameSizeError   code = 0x6
	refusedStream    code = 0x7
	cancel           code = 0x8
	compressionError code = 0x9
	enhanceYourCalm  code = 0xb
	http11Required   code = 0xd
)

// fault is a protocol violation by the client.
type fault struct {
	code   code
	stream uint32 // the stream to reset; 0 for a connection error
	reason string
}

func (f *fault) Error() string { return f.reason }

func connectionFault(c code, reason string) *fault { return &fault{code: c, reason: reason} }

func streamFault(id uint32, c code, reason string) *fault {
	return &fault{code: c, stream: id, reason: reason}
}

// frameHeader is the beginning of each frame.
type frameHeader struct {
	length      int
	kind, flags byte
	stream      uint32
}

func parseHeader(b []byte) frameHeader {
	return frameHeader{
		length: int(b[0])<<16 | int(b[1])<<8 | int(b[2]), kind: b[3], flags: b[4],
		stream: binary.BigEndian.Uint32(b[5:]) & maxStreamID,
	}
}

func (h frameHeader) has(flag byte) bool { return h.flags&flag != 0 }

func appendHeader(dst []byte, length int, kind, flags byte, stream uint32) []byte {
	dst = append(dst, byte(length>>16), byte(length>>8), byte(length), kind, flags)
	return binary.BigEndian.AppendUint32(dst, stream)
}

func appendReset(dst []byte, stream uint32, c code) []byte {
	return binary.BigEndian.AppendUint32(appendHeader(dst, 4, frameReset, 0, stream), uint32(c))
}

func appendWindowUpdate(dst []byte, stream uint32, n int) []byte {
	return binary.BigEndian.AppendUint32(appendHeader(dst, 4, frameWindowUpdate, 0, stream), uint32(n)) //nolint:gosec // at most maxWindow
}

func appendGoAway(dst []byte, last uint32, c code) []byte {
	dst = binary.BigEndian.AppendUint32(appendHeader(dst, 8, frameGoAway, 0, 0), last)
	return binary.BigEndian.AppendUint32(dst, uint32(c))
}

func appendSettings(dst []byte, all ...[2]uint32) []byte {
	dst = appendHeader(dst, 6*len(all), frameSettings, 0, 0)
	for _, s := range all {
		dst = binary.BigEndian.AppendUint16(dst, uint16(s[0])) //nolint:gosec // an identifier
		dst = binary.BigEndian.AppendUint32(dst, s[1])
	}
	return dst
}

// unpad returns a frame's payload without its padding (RFC 9113 6.1).
func unpad(h frameHeader, p []byte) ([]byte, *fault) {
	if !h.has(flagPadded) {
		return p, nil
	}
	if len(p) == 0 {
		return nil, connectionFault(frameSizeError, "padding without a length")
	}
	n := int(p[0])
	if p = p[1:]; n > len(p) {
		return nil, connectionFault(protocolError, "padding is longer than its frame")
	}
	return p[:len(p)-n], nil
}
