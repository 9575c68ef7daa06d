package schema

import (
	"encoding/json"

	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/digest"
)

// ReplaysPrefix begins the names of the properties that mark dead letters for replay. As properties they need no
// migration, and a consumer finds its own with one look at the primary key.
const ReplaysPrefix = "replays/"

// ReplaysPrefixOf begins the names of the marks of a handler.
func ReplaysPrefixOf(handler string) string {
	return ReplaysPrefix + digest.Of("countersign/replay-handler/v1", handler) + "/"
}

// ReplayProperty names the mark of a letter. The names themselves would be too long for a key.
func ReplayProperty(handler, key, letter string) string {
	return ReplaysPrefixOf(handler) + digest.Of("countersign/replay/v1", key, letter)
}

// ReplayRow returns the property of a mark.
func ReplayRow(m deadletter.Mark) PropertyRow {
	m.At = m.At.UTC()
	m.Until = m.Until.UTC()
	value, _ := json.Marshal(m) // texts and the store's times can always be encoded
	return PropertyRow{Name: ReplayProperty(m.Handler, m.Key, m.Letter), Value: string(value)}
}

// DecodeReplay reads the property of a mark, and reports whether it is intact.
func DecodeReplay(row PropertyRow) (m deadletter.Mark, isIntact bool) {
	if json.Unmarshal([]byte(row.Value), &m) != nil || m.At.IsZero() || ReplayProperty(m.Handler, m.Key, m.Letter) != row.Name {
		return deadletter.Mark{}, false
	}
	return m, true
}
