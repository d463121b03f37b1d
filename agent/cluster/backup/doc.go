// Package backup implements the file format for backups of the cluster's state. Only the holder of the recovery key can read a
// file, but anyone can check it for corruption.
//
//	"USHERSNP" version(1)
//	header   length(4) JSON             unencrypted: which cluster, and when
//	key      length(2) sealed           the file key, encrypted to the recovery key
//	chunks   { length(4) ciphertext }   64 KiB of content each; the last may be shorter
//	sum      SHA-256 of all preceding bytes
//
// Numbers are big-endian. Each file has its own key, which encrypts the chunks with AES-256-GCM. The nonce consists of the chunk's
// number and a last-chunk flag, so chunks cannot be omitted, repeated, reordered or truncated (the STREAM construction of Hoang,
// Reyhanitabar, Rogaway and Vizár, CRYPTO 2015). Each chunk also authenticates everything before the first chunk. The checksum
// detects corruption without a key. Neither it nor the encryption proves who wrote the file: anyone who knows the public half of
// the recovery key can write one.
//
// The package treats the content as opaque bytes. It has no global state and opens no files.
package backup
