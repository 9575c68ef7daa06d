package durable_test

import (
	"encoding/json"
	"math/big"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/stretchr/testify/assert"
)

type (
	orderLine struct {
		Item     string
		Quantity int
	}
	mergedLines []orderLine // its decoder adds up the lines of one item
	lastEmptied []orderLine // its decoder loses the quantity of the last line
	mailbox     string      // its decoder drops what is no address
)

func (l *mergedLines) UnmarshalJSON(data []byte) error {
	var all []orderLine
	err := json.Unmarshal(data, &all)
	for _, next := range all {
		if i := slices.IndexFunc(*l, func(line orderLine) bool { return line.Item == next.Item }); i >= 0 {
			(*l)[i].Quantity += next.Quantity
		} else {
			*l = append(*l, next)
		}
	}
	return err
}

func (l *lastEmptied) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal(data, (*[]orderLine)(l))
	(*l)[len(*l)-1].Quantity = 0
	return err
}

func (m *mailbox) UnmarshalText(text []byte) error {
	if strings.Contains(string(text), "@") {
		*m = mailbox(text)
	}
	return nil
}

// refusedAs says in which forms Types refuses a value.
type refusedAs struct{ namedEvent, snapshot bool }

// checkVerdict stores a value in an event with a name, and in a snapshot. A value that is not refused must be logged.
func checkVerdict[T any](t *testing.T, name string, want refusedAs, value T) {
	t.Run(name, func(t *testing.T) {
		codec := durable.Types(2, map[string]Event{"with": with[T]{}, "paid": Paid{}})
		check := func(form string, isRefused bool, store func() error) {
			log := captureWarnings(t)
			if err := store(); isRefused {
				assert.ErrorIs(t, err, countersign.ErrMalformed, form)
			} else if assert.NoError(t, err, form) {
				assert.NotEmpty(t, log.String(), form)
			}
		}
		check("event", want.namedEvent, func() error { return storeOne(t, durable.EventHistory, Event(having(value)), codec) })
		check("snapshot", want.snapshot, func() error { return storeOne(t, durable.Snapshot, having(value), codec) })
	})
}

func TestTypesOnlyLogsWhatACorrectProgramCanLose(t *testing.T) {
	var never refusedAs
	checkVerdict(t, "merged lines", never, mergedLines{{"book", 1}, {"book", 2}})
	checkVerdict(t, "one of two addresses", never, []mailbox{"ann@example.com", "none"})
	checkVerdict(t, "one of two addresses in a map", never, map[string]mailbox{"to": "ann@example.com", "cc": "none"})
	checkVerdict(t, "time behind an encoder", never, jsonColumn{"address": commonFields{"ann"}, "at": time.Now()})
	checkVerdict(t, "time under a number", never, any(map[int]time.Time{1: time.Now()}))

	inEvents := refusedAs{namedEvent: true}
	checkVerdict(t, "time in a map", inEvents, map[string]any{"at": time.Now()})
	checkVerdict(t, "struct in a map", inEvents, map[string]any{"by": commonFields{"ann"}})
	checkVerdict(t, "one of two quantities", inEvents, lastEmptied{{"book", 1}, {"pen", 2}})
}

func TestTypesRefusesCertainLossesInEveryForm(t *testing.T) {
	const long = 1<<53 + 1
	always := refusedAs{namedEvent: true, snapshot: true}
	checkVerdict(t, "wrapped event", always, map[string]any{"last": &Paid{5}})
	checkVerdict(t, "wrapped event without a name", always, []Event{Issued{}})
	checkVerdict(t, "wrapped event behind an encoder", always, jsonColumn{"last": Paid{5}})
	checkVerdict(t, "unexported field", always, halfPrivate{1, 2})
	checkVerdict(t, "long id", always, map[string]any{"id": int64(long)})
	checkVerdict(t, "long id with an encoder", always, map[string]any{"id": big.NewInt(long)})
	checkVerdict(t, "long id in a struct", always, map[string]any{"user": having[int64](long)})
	checkVerdict(t, "long id in a struct behind an encoder", always, jsonColumn{"user": having[int64](long)})
	checkVerdict(t, "only quantity", always, lastEmptied{{"book", 1}})
	checkVerdict(t, "only address", always, mailbox("none"))
	checkVerdict(t, "all amounts", always, []unscanned{{500, "EUR"}, {0, "EUR"}, {7, "USD"}})
	checkVerdict(t, "all post codes", always, []misspelt{{"Bonn", "53111"}, {"Ulm", ""}})
	checkVerdict(t, "all levels", always, []level{1, 1, 0})
	checkVerdict(t, "all prices in a map", always, map[string]starless{"book": {5}, "pen": {2}})
	checkVerdict(t, "field that is never stored", always, []struct {
		commonFields
		By string
	}{{commonFields{"ann"}, "bob"}, {commonFields{}, "eve"}})
}

// A lowerKey is a key of a map that comes back in lower case.
type lowerKey string

func (k *lowerKey) UnmarshalText(text []byte) error {
	*k = lowerKey(strings.ToLower(string(text)))
	return nil
}

func TestNormalisedKeyHidesNoLossOfAnotherEntry(t *testing.T) {
	checkVerdict(t, "plain key", refusedAs{namedEvent: true, snapshot: true}, map[lowerKey]halfPrivate{"a": {1, 2}, "B": {1, 0}})
}
