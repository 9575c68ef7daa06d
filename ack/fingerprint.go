package ack

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"strconv"

	"github.com/countersign/countersign"
)

// A Fingerprint shows whether two messages with the same key ask for the same thing. It is a hash of some of the message's
// fields. The version says which ones.
type Fingerprint struct {
	Version uint32   `json:"version"`
	Sum     [32]byte `json:"sum"`
}

const maxFingerprints = 16 // of a delivery

// FingerprintOf returns the fingerprint of fields under a version.
func FingerprintOf(version uint32, fields ...string) Fingerprint {
	h := sha256.New()
	var length [8]byte
	for _, f := range fields {
		binary.BigEndian.PutUint64(length[:], uint64(len(f)))
		_, _ = h.Write(length[:]) // never fails
		_, _ = h.Write([]byte(f))
	}
	return Fingerprint{version, [32]byte(h.Sum(nil))}
}

func (f Fingerprint) String() string {
	text, _ := f.MarshalText() // never fails
	return string(text)
}

// MarshalText returns the version and the sum, as in "1:9f22…".
func (f Fingerprint) MarshalText() ([]byte, error) {
	return hex.AppendEncode(append(strconv.AppendUint(nil, uint64(f.Version), 10), ':'), f.Sum[:]), nil
}

// UnmarshalText reads what MarshalText has written.
func (f *Fingerprint) UnmarshalText(text []byte) error {
	version, sum, _ := bytes.Cut(text, []byte(":"))
	n, err := strconv.ParseUint(string(version), 10, 32)
	if err != nil || len(sum) != 2*len(f.Sum) {
		return &countersign.MalformedError{Field: "fingerprint", Reason: "is not a version and 32 bytes"}
	}
	f.Version = uint32(n)
	_, err = hex.Decode(f.Sum[:], sum)
	return err
}
