// Package digest makes ids out of several texts, and has the format of inbox fingerprints.
package digest

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
)

// Of returns the SHA-256 of texts in hexadecimal digits. Each one is written with its length, so that no
// two lists of texts are the same. The first one says what the id is for.
func Of(texts ...string) string {
	b := make([]byte, 0, 256)
	for _, text := range texts {
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(text))), text...)
	}
	sum := sha256.Sum256(b)
	return string(hex.AppendEncode(b[:0], sum[:]))
}
