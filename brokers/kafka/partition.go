package kafka

import (
	"bytes"
	"container/list"
	"strconv"
	"strings"

	"github.com/countersign/countersign/internal/timer"
	"github.com/twmb/franz-go/pkg/kgo"
)

type partitionID struct {
	topic  string
	number int32
}

// position is stored as a message's key, so its format must never change.
func (id partitionID) position(offset int64) string {
	return id.topic + "/" + strconv.Itoa(int(id.number)) + "/" + strconv.FormatInt(offset, 10)
}

func (id partitionID) asMap() map[string][]int32 { return map[string][]int32{id.topic: {id.number}} }

// A partition has the open records of one partition: those that were fetched and are not settled.
// Offsets can have gaps, so it never counts them. The session's mutex guards it.
type partition struct {
	id      partitionID
	topicID [16]byte // changes if the topic is created again; zero if the broker doesn't say

	open      list.List         // of *entry, by offset
	lastOfKey map[string]*entry // the newest open entry of each key
	next      kgo.EpochOffset   // after the last record that was fetched
	committed int64             // the last offset that this partition has committed, or -1

	// afterMarker is the offset after a marker that the client has hidden, or 0. The marker is known if it is all that
	// follows the record of a transaction.
	afterMarker int64

	waitingBytes int // of the entries that wait for their key or for a delay
	isPaused     bool
	isDropped    bool // the session has forgotten it, and its entries count for nothing
}

// An entry is an open record.
type entry struct {
	partition  *partition
	record     *kgo.Record
	element    *list.Element // in partition.open
	successor  *entry        // the next record with the same key
	deliveries int
	timer      *timer.Timer // of the latest delay, or nil
}

// entryOverhead is about the memory of an entry besides the bytes of its record.
const entryOverhead = 400

func (e *entry) size() int { return sizeOf(e.record) + entryOverhead }

func newPartition(id partitionID, topicID [16]byte) *partition {
	return &partition{id: id, topicID: topicID, lastOfKey: map[string]*entry{}, committed: -1}
}

// add appends a record. It returns its entry if that can be delivered now, and nil otherwise.
func (p *partition) add(r *kgo.Record) *entry {
	p.next = kgo.EpochOffset{Epoch: r.LeaderEpoch, Offset: r.Offset + 1}
	if r.Attrs.IsControl() {
		return nil
	}
	e := &entry{partition: p, record: detach(r)}
	e.element = p.open.PushBack(e)
	if r.Key == nil {
		return e
	}
	before := p.lastOfKey[string(r.Key)]
	p.lastOfKey[string(r.Key)] = e
	if before == nil {
		return e
	}
	before.successor = e
	p.waitingBytes += e.size()
	return nil
}

// settle removes an entry. It returns the next one of its key, which can be delivered now, or nil.
func (p *partition) settle(e *entry) *entry {
	p.open.Remove(e.element)
	successor := e.successor
	e.successor = nil // a delivery that somebody keeps must not keep all later records
	if successor != nil {
		p.waitingBytes -= successor.size()
	} else if e.record.Key != nil {
		delete(p.lastOfKey, string(e.record.Key))
	}
	return successor
}

// safeOffset returns the offset before which all records are settled.
func (p *partition) safeOffset() kgo.EpochOffset {
	oldest := p.open.Front()
	if oldest == nil {
		return p.next
	}
	r := oldest.Value.(*entry).record
	return kgo.EpochOffset{Epoch: r.LeaderEpoch, Offset: r.Offset}
}

// entries yields the open entries by offset.
func (p *partition) entries(yield func(*entry) bool) {
	for element := p.open.Front(); element != nil; element = element.Next() {
		if !yield(element.Value.(*entry)) {
			return
		}
	}
}

// detach copies a record. The original shares the memory of a whole fetch, which can have 50 MiB.
func detach(r *kgo.Record) *kgo.Record {
	c := *r
	c.Context = nil
	c.Key = bytes.Clone(r.Key)
	c.Value = bytes.Clone(r.Value)
	c.Headers = make([]kgo.RecordHeader, len(r.Headers))
	for i, h := range r.Headers {
		c.Headers[i] = kgo.RecordHeader{Key: strings.Clone(h.Key), Value: bytes.Clone(h.Value)}
	}
	return &c
}
