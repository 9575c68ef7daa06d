package digest

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
)

// An inbox fingerprint with versions is the SHA-256 of the body, versionsTag, the schema version and the codec version. The
// versions have four bytes each, in big endian. They are not hashed, so that it can be compared with a fingerprint of the body alone.
const (
	versionsTag     = "countersign/inbox/v1"
	versionedLength = sha256.Size + len(versionsTag) + 4 + 4
)

// An Inbox is the fingerprint of an owner's message, taken apart.
type Inbox struct {
	Body          []byte // the SHA-256 of the body; without versions, the whole fingerprint
	HasVersions   bool
	Schema, Codec uint32
}

// ParseInbox takes any bytes. The result shares its memory with them.
func ParseInbox(fingerprint []byte) Inbox {
	if len(fingerprint) != versionedLength {
		return Inbox{Body: fingerprint}
	}
	versions, hasTag := bytes.CutPrefix(fingerprint[sha256.Size:], []byte(versionsTag))
	if !hasTag {
		return Inbox{Body: fingerprint}
	}
	return Inbox{
		Body: fingerprint[:sha256.Size:sha256.Size], HasVersions: true,
		Schema: binary.BigEndian.Uint32(versions), Codec: binary.BigEndian.Uint32(versions[4:]),
	}
}

// Bytes undoes [ParseInbox].
func (f Inbox) Bytes() []byte {
	if !f.HasVersions {
		return f.Body
	}
	b := make([]byte, 0, versionedLength)
	b = append(b, f.Body...)
	b = append(b, versionsTag...)
	b = binary.BigEndian.AppendUint32(b, f.Schema)
	return binary.BigEndian.AppendUint32(b, f.Codec)
}

// IsSameMessage reports whether two inbox fingerprints are those of one message. Versions count only if both have them. So a service
// can begin or cease to bind versions while its messages are delivered again.
func IsSameMessage(a, b []byte) bool {
	first := ParseInbox(a)
	second := ParseInbox(b)
	if first.HasVersions && second.HasVersions {
		return bytes.Equal(a, b)
	}
	return bytes.Equal(first.Body, second.Body)
}
