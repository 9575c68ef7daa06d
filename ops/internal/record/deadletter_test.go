package record

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestErrorTextReplacesTheType(t *testing.T) {
	const (
		limit  = "the handler has failed 2 times, which is the limit: "
		failed = `once: handler "shipping" failed on message "7": `
	)
	for _, c := range []struct{ stored, text, want string }{
		{"*errors.errorString", "no such column", "no such column"},
		{limit + "*errors.errorString", "no such column", limit + "no such column"},
		{failed + "*errors.errorString", failed + "no such column", failed + "no such column"},
		{limit + failed + "*errors.errorString", failed + "no such column", limit + failed + "no such column"},
	} {
		assert.Equal(t, c.want, WithErrorText(c.stored, c.text))
	}
}
