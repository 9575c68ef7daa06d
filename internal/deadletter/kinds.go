package deadletter

import (
	"crypto/sha256"
	"encoding/binary"
)

// SumOfKind returns what the store keeps of a message's kind, or 0 for an empty one. It is a hash, because a kind can
// be a subject of any length, with personal data. The result is stored format.
func SumOfKind(kind string) int64 {
	if kind == "" {
		return 0
	}
	sum := sha256.Sum256([]byte(kind))
	return max(int64(binary.BigEndian.Uint64(sum[:])>>1), 1)
}

// KindsDiffer reports whether two results of [SumOfKind] are both known, and differ.
func KindsDiffer(a, b int64) bool { return a != 0 && b != 0 && a != b }
