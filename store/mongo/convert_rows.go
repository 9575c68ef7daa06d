package mongo

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// The rows for the documents of release 72a88a7. internal/backend/firstformat/copy.sql has the same mapping
// for SQL, and the reasons for the values that are new.

var errNotFirstFormat = &store.UnusableError{Reason: "it is not as release 72a88a7 wrote it"}

// columnValues are values of a row, by the names of their columns.
type columnValues map[string]any

// add adds a row. Columns that are not given get the old document's field of the same name.
func (p *conversionPage) add(name string, old bson.Raw, given columnValues) error {
	table := p.tables[name]
	row := make([]any, len(table.Columns))
	for i, column := range table.Columns {
		value, ok := given[column.Name]
		if !ok {
			value = oldValue(old, column.Name)
		}
		isEmpty := value == nil || column.Type != driver.Integer && driver.BytesOf(value) == 0
		if column.Optional && isEmpty {
			continue
		}
		if !typed(column.Type, value) {
			return errNotFirstFormat
		}
		row[i] = value
	}
	collection := p.converter.store.collectionOf(table)
	p.documents[collection] = append(p.documents[collection], documentOf(table, row))
	p.rows++
	return nil
}

// addOwnerRecord converts a document whose _id has the owner, the kind of record and its id.
func (p *conversionPage) addOwnerRecord(_ context.Context, old bson.Raw) error {
	id := oldID(old)
	if id[0] != p.progress.Owner {
		p.progress.Owner = id[0]
		p.progress.OwnerKey++
	}
	given := columnValues{"owner_key": p.progress.OwnerKey, "committed_at": p.progress.Now}
	switch id[1] {
	case "head":
		modes := map[durable.Mode]any{durable.EventHistory: int64(1), durable.Snapshot: int64(2)}
		given["owner_id"] = id[0]
		given["mode"] = modes[durable.Mode(oldBytes(old, "mode"))]
		given["listed"] = int64(0)
		if oldInteger(old, "position") > 0 {
			given["moved"] = int64(1)
		}
		return p.add("owners", old, given)
	case "event":
		return p.add("history", old, given)
	case "snapshot":
		return p.add("snapshots", old, given)
	case "inbox":
		given["inbox_id"] = id[2]
		return p.add("inbox", old, given)
	case "receipt":
		given["receipt_id"] = id[2]
		return p.add("receipts", old, given)
	case "effect":
		given["effect_id"] = id[2]
		given["kind"] = ""
		if oldValue(old, "receipt_id") != nil {
			return p.add("outbox", old, given)
		}
		given["phase"] = int64(1)
		return p.add("outbox", old, given)
	}
	return errNotFirstFormat
}

// addLogHead converts a document whose _id has its kind, the event store and further names.
func (p *conversionPage) addLogHead(ctx context.Context, old bson.Raw) error {
	id := oldID(old)
	switch string(oldBytes(old, "kind")) {
	case "definitions":
		return p.add("event_stores", old, columnValues{"event_store": id[1], "changed_at": p.progress.Now})
	case "definition":
		head, err := p.findHead(ctx, "_id", "definitions\x00"+id[1])
		if err != nil {
			return err
		}
		changed := oldValue(head, "revision")
		if id[2] == eventlog.ConstraintDefinition {
			changed = oldValue(head, "constraints")
		}
		return p.add("definitions", old, columnValues{"event_store": id[1], "kind": id[2], "first_revision": int64(1), "changed_revision": changed})
	case "sequence":
		if oldInteger(old, "next") == 0 {
			return nil
		}
		return p.add("sequences", old, columnValues{
			"sequence_key": convertedKey(old), "event_store": id[1], "namespace": id[2],
			"indexed": oldInteger(old, "indexed"), "building": oldInteger(old, "building"), "through": oldInteger(old, "through"),
		})
	case "observer":
		return p.add("observers", old, columnValues{
			"observer_key": convertedKey(old), "event_store": id[1], "namespace": id[2], "sequence": id[3], "incarnation": int64(0),
		})
	case "clock", "namespace", "records", "leftover": // the old release's locks and notes
		return nil
	}
	return errNotFirstFormat
}

// addLogRow converts a document that belongs to a sequence, an observer or a namespace.
func (p *conversionPage) addLogRow(ctx context.Context, old bson.Raw) error {
	kind := string(oldBytes(old, "kind"))
	if kind == "holder" { // a claim's second document
		return nil
	}
	head, err := p.findHead(ctx, "key", oldValue(old, "of"))
	if err != nil || head == nil {
		return err
	}
	name := oldValue(old, "name")
	switch kind {
	case "claim":
		return p.add("claims", old, columnValues{
			"sequence_key": convertedKey(head), "index_key": oldValue(old, "index"), "source": name, "value_key": oldValue(old, "value"),
		})
	case "partition":
		return p.add("observer_partitions", old, columnValues{"observer_key": convertedKey(head), "source": name, "next": oldValue(old, "from")})
	case "effect_receipt":
		id := oldID(head)
		return p.add("effect_receipts", old, columnValues{
			"event_store": id[1], "namespace": id[2], "occurrence": name, "first": oldInteger(old, "first"), "last": oldInteger(old, "last"),
		})
	}
	return errNotFirstFormat
}

func (p *conversionPage) addEvent(ctx context.Context, old bson.Raw) error {
	head, err := p.findHead(ctx, "key", oldValue(old, "sequence"))
	if err != nil || head == nil {
		return err
	}
	var event struct {
		Tags [][]byte `bson:"tags"`
	}
	if err := bson.Unmarshal(old, &event); err != nil {
		return errNotFirstFormat
	}
	key := convertedKey(head)
	for _, tag := range event.Tags {
		if err := p.add("event_tags", old, columnValues{"sequence_key": key, "tag": tag}); err != nil {
			return err
		}
	}
	return p.add("events", old, columnValues{"sequence_key": key, "tags": bytes.Join(event.Tags, []byte{0})})
}

// findHead returns the document of the log that others belong to. It is nil if their namespace was
// dropped, and the old release was interrupted before it had deleted them.
func (p *conversionPage) findHead(ctx context.Context, field string, value any) (bson.Raw, error) {
	if value == nil {
		return nil, errNotFirstFormat
	}
	cacheKey := fmt.Sprintf("%s %s", field, value)
	if head, ok := p.heads[cacheKey]; ok {
		return head, nil
	}
	head, err := p.converter.log.FindOne(ctx, bson.M{field: value, "kind": bson.M{"$ne": "leftover"}}).Raw()
	if err != nil && !errors.Is(err, mongo.ErrNoDocuments) {
		return nil, err
	}
	p.heads[cacheKey] = head
	return head, nil
}

// convertedKey makes a positive integer of a head's random key.
func convertedKey(head bson.Raw) int64 {
	sum := sha256.Sum256(oldBytes(head, "key"))
	return max(1, int64(binary.BigEndian.Uint64(sum[:])>>1))
}

// oldID returns the first parts of an _id.
func oldID(old bson.Raw) (parts [4]string) {
	copy(parts[:], strings.Split(string(oldBytes(old, "_id")), "\x00"))
	return parts
}

// oldValue returns a field as a value of a row, or nil if it is missing.
func oldValue(old bson.Raw, field string) any {
	value := old.Lookup(field)
	switch value.Type {
	case bson.TypeInt32, bson.TypeInt64:
		return value.AsInt64()
	case bson.TypeString:
		return value.StringValue()
	case bson.TypeBinary:
		_, data := value.Binary()
		return data
	case bson.TypeBoolean:
		if value.Boolean() {
			return int64(1)
		}
		return int64(0)
	}
	return nil
}

// oldInteger returns 0 for a missing field.
func oldInteger(old bson.Raw, field string) int64 {
	n, _ := oldValue(old, field).(int64)
	return n
}

// oldBytes returns a string or a binary field.
func oldBytes(old bson.Raw, field string) []byte {
	switch value := oldValue(old, field).(type) {
	case string:
		return []byte(value)
	case []byte:
		return value
	}
	return nil
}
