// Package digest hashes several strings into one id. It also defines the format of inbox fingerprints, the hashes by
// which the content of a repeated message is compared with the first.
package digest

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
)

// Of returns the SHA-256 of texts in hexadecimal digits, for use as an id. It hashes each text with its length, so that
// different lists never give the same input. Let the first text name the purpose of the id.
func Of(texts ...string) string {
	b := make([]byte, 0, 256)
	for _, text := range texts {
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(text))), text...)
	}
	sum := sha256.Sum256(b)
	return string(hex.AppendEncode(b[:0], sum[:]))
}
