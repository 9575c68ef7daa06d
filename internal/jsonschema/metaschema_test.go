package jsonschema

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/xeipuuv/gojsonschema"
)

// Releases have checked schemas against these texts. The order of their members counts too, because it decides which problem is reported.
func TestMetaschemasAreThoseOfGojsonschema(t *testing.T) {
	for _, d := range []draft{draft4, draft6, draft7} {
		value, err := gojsonschema.NewReferenceLoader(d.url()).LoadJSON() // from its memory
		require.NoError(t, err)
		want, err := json.Marshal(value)
		require.NoError(t, err)

		text, err := d.metaschemaText()
		require.NoError(t, err)
		var got bytes.Buffer
		require.NoError(t, json.Compact(&got, text))
		require.Equal(t, string(want), got.String(), "draft %s", d)
	}
}
