package jobstep

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

type (
	fitCard     struct{ Number string }
	selfEncoded struct{ Hidden string }
)

func (selfEncoded) MarshalJSON() ([]byte, error) { return []byte(`{"shown":1}`), nil }

func isMisfit[T any](text string) bool {
	err := Decode(Step{State: Done, Result: []byte(text)}, new(T))
	return IsMisfit(err)
}

func TestResultNeedsOneKnownField(t *testing.T) {
	assert.True(t, isMisfit[int](`"text"`))
	assert.True(t, isMisfit[fitCard](`{"PAN":"4"}`))
	assert.True(t, isMisfit[[]*fitCard](`[{"Number":"4"},{"PAN":"4"}]`))
	assert.True(t, isMisfit[map[string]fitCard](`{"a":{"PAN":"4"},"b":{"Number":"4"}}`))

	assert.False(t, isMisfit[fitCard](`{"PAN":"4","number":""}`))
	assert.False(t, isMisfit[fitCard](`{"PAN":""}`), "nothing is lost")
	assert.False(t, isMisfit[fitCard](`null`))
	assert.False(t, isMisfit[struct{}](`{"PAN":"4"}`), "the result is no longer needed")
	assert.False(t, isMisfit[map[string]string](`{"PAN":"4"}`))
	assert.False(t, isMisfit[struct {
		Price int `json:"price_€"` // package json ignores this tag
	}](`{"Price":1}`))
	assert.False(t, isMisfit[selfEncoded](`{"shown":1}`))
}
