package wireformat

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// PromisedFile has each line that [Describe] has ever returned, except those of reserved fields. It lets a comparison
// find a break before the next release, and without the history.
const PromisedFile = "internal/testing/compat/wireformat/promised.txt"

// Promised returns the lines of [PromisedFile] in root.
func Promised(root string) ([]string, error) {
	text, err := os.ReadFile(filepath.Join(root, PromisedFile))
	if err != nil {
		return nil, err
	}
	return strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' || r == '\r' }), nil
}

// Breaks returns the promised lines that the .proto file no longer has.
func Breaks(file protoreflect.FileDescriptor, promised []string) []string {
	current := Describe(file)
	var breaks []string
	for _, line := range promised {
		if !slices.Contains(current, line) {
			breaks = append(breaks, line+": removed or changed")
		}
	}
	return breaks
}

// Extend returns the text of [PromisedFile] with further lines. It never drops one.
func Extend(promised, lines []string) string {
	all := slices.Concat(promised, lines)
	slices.Sort(all)
	return strings.Join(slices.Compact(all), "\n") + "\n"
}
