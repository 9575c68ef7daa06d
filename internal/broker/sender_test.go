package broker_test

import (
	"testing"

	"github.com/countersign/countersign/internal/broker"
	"github.com/stretchr/testify/assert"
)

func TestKeyOfLetter(t *testing.T) {
	withKind := func(id string) string { return "placed/" + id }
	for name, c := range map[string]struct {
		key       func(id string) string
		letterKey string
		want      string
	}{
		"the function that made the key": {key: withKind, letterKey: "placed/event-1", want: "placed/event-1"},
		"an operator's new key":          {key: withKind, letterKey: "event-2", want: "placed/event-2"},
		"a reader of the letter's key":   {key: func(id string) string { return id }, letterKey: "order-1", want: "order-1"},
		"a letter without a key":         {key: func(id string) string { return map[string]string{"": "new"}[id] }, want: "new"},
	} {
		got := broker.KeyOfLetter(c.key, c.letterKey, "event-1", c.letterKey)
		assert.Equal(t, c.want, got, name)
	}
}
