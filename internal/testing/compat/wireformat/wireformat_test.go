package wireformat_test

import (
	"os"
	"path"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/countersign/countersign/internal/testing/compat/wireformat"
	"github.com/stretchr/testify/require"
)

const source = `syntax = "proto3";
package shop.v1;

service Shop {
  rpc Buy(Order) returns (Order);
  rpc Watch(Order) returns (stream Order);
}

message Order {
  string item_name = 1;
  repeated int32 sizes = 2;
  Address address = 3;
  oneof payment { string card = 4; string voucher = 5; }
  map<string, int32> counts = 6;
  message Address { string city = 1; }
  enum State { OPEN = 0; PAID = 1; }
}
`

// writeTree returns a repository with the source, after pairs of replacements.
func writeTree(t *testing.T, replacements ...string) string {
	t.Helper()
	root := t.TempDir()
	edited := strings.NewReplacer(replacements...).Replace(source)
	require.NoError(t, os.CopyFS(root, fstest.MapFS{path.Join(wireformat.Folder, wireformat.File): {Data: []byte(edited)}}))
	return root
}

func findBreaks(t *testing.T, replacements ...string) []string {
	t.Helper()
	file, err := wireformat.Compile(t.Context(), writeTree(t))
	require.NoError(t, err)
	changed, err := wireformat.Compile(t.Context(), writeTree(t, replacements...))
	require.NoError(t, err)
	return wireformat.Breaks(changed, wireformat.Describe(file))
}

func TestAdditionsBreakNothing(t *testing.T) {
	require.Empty(t, findBreaks(t,
		"service Shop {", "// A comment.\nservice Shop { rpc Return(Order) returns (Order);",
		"string city = 1;", "string city = 1; string street = 2;",
		"PAID = 1;", "PAID = 1; SENT = 2;",
	))
}

func TestChangesBreakClients(t *testing.T) {
	for name, change := range map[string][]string{
		"the package":         {"shop.v1", "shop.v2"},
		"a method's name":     {"rpc Buy", "rpc Purchase"},
		"a method's result":   {"returns (Order)", "returns (Order.Address)"},
		"a stream":            {"stream Order", "Order"},
		"a field's name":      {"item_name", "item"},
		"a field's JSON name": {"item_name = 1", `item_name = 1 [json_name = "item"]`},
		"a field's number":    {"item_name = 1", "item_name = 9"},
		"a field's type":      {"string item_name", "bytes item_name"},
		"a field's presence":  {"string item_name", "optional string item_name"},
		"a list":              {"repeated int32", "int32"},
		"a map's values":      {"string, int32", "string, int64"},
		"a nested field":      {"string city = 1;", ""},
		"a choice":            {"string voucher = 5; }", "} string voucher = 5;"},
		"an enum's value":     {"PAID = 1", "PAID = 2"},
	} {
		t.Run(name, func(t *testing.T) { require.NotEmpty(t, findBreaks(t, change...)) })
	}
}

func TestExtendKeepsWhatIsGone(t *testing.T) {
	require.Equal(t, "gone\nkept\nnew\n", wireformat.Extend([]string{"gone", "kept"}, []string{"kept", "new"}))
}
