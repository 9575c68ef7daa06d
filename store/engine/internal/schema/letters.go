package schema

import (
	"encoding/json"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// The lengths of what a dead letter is stored as.
const (
	LetterIDBytes   = 32        // hexadecimal digits of a hash
	LetterPartBytes = 512 << 10 // brokers take larger messages than MongoDB takes documents, or than an import takes lines
)

// A LetterPartRow is a piece of a dead letter's content. It is written and deleted only while the letter's row is locked.
type LetterPartRow struct {
	Key    string
	Letter string
	Start  int // the position of its first byte in the content
	Bytes  []byte
}

// The tables and common queries of dead letters and of failed attempts.
var (
	LetterTable = table.New("dead_letters", func(r *deadletter.Head) []table.Column {
		return []table.Column{
			table.Key("message_key", &r.Key).Max(idBytes),
			table.Key("letter_id", &r.ID).Max(LetterIDBytes),
			table.Required("message_id", &r.MessageID).Max(idBytes),
			table.Required("delivery", &r.Delivery).Max(idBytes),
			table.Optional("reason", &r.Reason).Max(ack.MaxReasonBytes),
			table.Required("schema_version", &r.SchemaVersion),
			table.Optional("published_at", &r.PublishedAt),
			table.Required("body_size", &r.BodySize),
			table.Required("stored_size", &r.Stored),
			table.Required("kept_at", &r.KeptAt),
			table.Optional("expires_at", &r.ExpiresAt),
			table.Optional("provisional", &r.Provisional),
			table.Optional("handler", &r.Handler).Max(idBytes),
			table.Required("payload_sum", &r.PayloadSum),
			table.Optional("order_key", &r.OrderKey).Max(idBytes),
			table.Optional("kind_sum", &r.KindSum),
			table.Optional("pruning", (*string)(&r.Pruning)).Max(wordBytes),
		}
	},
		table.Index{Name: "dead_letters_message", Columns: "message_id message_key letter_id"},
		table.Index{Name: "dead_letters_expires", Columns: "expires_at message_key letter_id"},
		table.Index{Name: "dead_letters_provisional", Columns: "provisional message_key letter_id"},
		table.Index{Name: "dead_letters_order", Columns: "order_key message_key letter_id"})
	LetterPartTable = table.New("dead_letter_parts", func(r *LetterPartRow) []table.Column {
		return []table.Column{
			table.Key("message_key", &r.Key).Max(idBytes),
			table.Key("letter_id", &r.Letter).Max(LetterIDBytes),
			table.Key("start", &r.Start),
			table.Required("bytes", &r.Bytes).Max(LetterPartBytes),
		}
	})
	FailureTable = table.New("failed_attempts", func(r *deadletter.Failure) []table.Column {
		return []table.Column{
			table.Key("handler", &r.Handler).Max(idBytes),
			table.Key("message_id", &r.ID).Max(idBytes),
			table.Required("attempts", &r.Attempts),
			table.Optional("reason", &r.Reason).Max(ack.MaxReasonBytes),
			table.Required("first_at", &r.FirstAt),
			table.Required("last_at", &r.LastAt),
		}
	},
		table.Index{Name: "failed_attempts_message", Columns: "message_id handler"})

	LetterByID = table.NewQuery(LetterTable, "message_key letter_id", "")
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
