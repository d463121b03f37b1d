package transport

import (
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/ushercluster/usher/fsm/peer"
)

// A datagram has this layout, with numbers in big-endian order:
//
//	version(1) sender's ID(16) nonce(24) | sender's boot(8) counter(8) payload | tag(16)
//	                                     |---- XChaCha20-Poly1305 ------------|
//
// The additional data is the version, the sender's ID and the recipient's boot, which is not transmitted.
const (
	datagramVersion = 1

	idEnd       = 1 + 16
	nonceEnd    = idEnd + chacha20poly1305.NonceSizeX
	stampSize   = 16
	minDatagram = nonceEnd + stampSize + chacha20poly1305.Overhead

	// maxDatagram fits into the smallest packet that IPv6 guarantees, 1,280 bytes, even inside a tunnel.
	maxDatagram = 1200

	// MaxPayload is the most that one datagram carries, in bytes.
	MaxPayload = maxDatagram - minDatagram
)

// stamp tells a datagram from all others that its sender has sent to one node.
type stamp struct{ boot, counter uint64 }

// datagramCipher returns the cipher for the datagrams from one node to another. shared is the result of X25519 for their seal keys.
func datagramCipher(shared []byte, cluster string, from, to peer.ID) (cipher.AEAD, error) {
	// Both IDs have a fixed length, so the text is unambiguous.
	purpose := "usher gossip datagram 1 " + string(from) + string(to)
	key, err := hkdf.Key(sha256.New, shared, []byte(cluster), purpose, chacha20poly1305.KeySize)
	if err != nil {
		return nil, err
	}
	return chacha20poly1305.NewX(key)
}

// sealDatagram returns the datagram that carries a payload to one boot of its recipient.
func sealDatagram(key cipher.AEAD, from peer.ID, at stamp, recipientBoot uint64, payload []byte) []byte {
	datagram := make([]byte, nonceEnd, minDatagram+len(payload))
	datagram[0] = datagramVersion
	copy(datagram[1:], from)

	// The nonce is random, because a cloned or restored machine repeats its counters.
	nonce := datagram[idEnd:]
	_, _ = rand.Read(nonce) // It never fails.

	plain := make([]byte, 0, stampSize+len(payload))
	plain = binary.BigEndian.AppendUint64(plain, at.boot)
	plain = binary.BigEndian.AppendUint64(plain, at.counter)
	plain = append(plain, payload...)
	return key.Seal(datagram, nonce, plain, additionalData(datagram, recipientBoot))
}

// senderOf returns the node that a datagram claims to be from, or false if it is malformed.
func senderOf(datagram []byte) (peer.ID, bool) {
	if len(datagram) < minDatagram || len(datagram) > maxDatagram || datagram[0] != datagramVersion {
		return "", false
	}
	from := peer.ID(datagram[1:idEnd])
	return from, from.Valid()
}

// openDatagram authenticates and decrypts a datagram that senderOf has accepted. The payload shares no memory with it.
func openDatagram(key cipher.AEAD, datagram []byte, ownBoot uint64) (at stamp, payload []byte, ok bool) {
	plain, err := key.Open(nil, datagram[idEnd:nonceEnd], datagram[nonceEnd:], additionalData(datagram, ownBoot))
	if err != nil {
		return stamp{}, nil, false
	}

	at.boot = binary.BigEndian.Uint64(plain)
	at.counter = binary.BigEndian.Uint64(plain[8:])
	return at, plain[stampSize:], true
}

func additionalData(datagram []byte, recipientBoot uint64) []byte {
	return binary.BigEndian.AppendUint64(slices.Clip(datagram[:idEnd]), recipientBoot)
}

// replayWindow remembers which of a sender's latest 64 datagrams have arrived. It needs no clock.
type replayWindow struct {
	newest stamp
	seen   uint64 // bit n is set if the counter newest.counter-n has arrived
}

// accept records an authentic datagram. It returns false if that has arrived before, or is too old to tell.
func (w *replayWindow) accept(at stamp) bool {
	switch {
	case at.boot < w.newest.boot:
		return false
	case at.boot > w.newest.boot:
		*w = replayWindow{newest: at}
	case at.counter > w.newest.counter:
		w.seen <<= at.counter - w.newest.counter
		w.newest = at
	}

	bit := uint64(1) << (w.newest.counter - at.counter) // zero if the counter is outside the window
	isNew := bit != 0 && w.seen&bit == 0
	w.seen |= bit
	return isNew
}
