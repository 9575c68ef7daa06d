package jsonschema

import (
	"fmt"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// An Unchecked is a keyword or a format that a schema has, and that refuses no document.
type Unchecked struct {
	Keyword string
	Format  string // if the keyword is "format"
	Reason  string
	Pointer string // of its first use; empty if the pointers before it are very long
	Uses    int
}

func (u Unchecked) String() string {
	text := fmt.Sprintf("%.80s", u.Keyword)
	if u.Format != "" {
		text += fmt.Sprintf(" %.80s", u.Format)
	}
	if u.Pointer != "" {
		text += fmt.Sprintf(" at %.200s", u.Pointer)
	}
	if u.Uses > 1 {
		text += fmt.Sprintf(" and %d more", u.Uses-1)
	}
	return text + " (" + u.Reason + ")"
}

// Unchecked returns each keyword and format that is not checked, once for each reason. It leaves out
// those that only describe, such as title, and extensions that begin with x-. The schemas of a [Compiler]
// share a limit of results; unlisted counts the uses that are beyond it.
func (s *Source) Unchecked() (all []Unchecked, unlisted int) {
	p := s.parser
	indexes := map[Unchecked]int{}
	pointerBytes := 4<<10 + len(p.tree.Doc) // a pointer can be as long as the schema
	for _, n := range p.parsed {
		for c := range p.children(n.place) {
			u := Unchecked{Keyword: string(p.tree.Name(c, nil))}
			u.Reason = p.whyUnchecked(n, u.Keyword)
			if u.Reason == "" {
				continue
			}
			if u.Keyword == "format" {
				u.Format, _ = p.text(c)
			}
			if _, known := indexes[u]; !known {
				if p.compiler.listed == maxListed {
					unlisted++
					continue
				}
				p.compiler.listed++
				indexes[u] = len(all)
				all = append(all, u)
			}
			first := &all[indexes[u]]
			first.Uses++
			if first.Uses == 1 && pointerBytes > 0 && len(all) <= maxPointers {
				first.Pointer = p.tree.Pointer(c)
				pointerBytes -= len(first.Pointer)
			}
		}
	}
	return all, unlisted
}

// Limits of the results of Unchecked.
const (
	maxListed   = 10_000 // of a Compiler
	maxPointers = 100    // of a schema: finding a pointer reads much of it
)

// whyUnchecked returns "" if a keyword of a node is checked, or only describes.
func (p *parser) whyUnchecked(n *node, keyword string) string {
	drafts, known := assertions[keyword]
	switch {
	case isDescriptive(keyword) || keyword == "$ref":
		return ""
	case keyword == "compliance":
		return "it encrypts nothing: give events with personal data a Subject"
	case keyword == "contentEncoding" || keyword == "contentMediaType" || keyword == "contentSchema":
		return "the content of strings is not decoded"
	case !known:
		return "unknown keyword"
	case p.draft < drafts.first:
		return "the schema is read as draft " + p.draft.String() + ": name " + drafts.first.String() + " in $schema"
	case keyword == "format" && p.draft > drafts.last:
		return "draft " + p.draft.String() + " checks no formats: use a pattern"
	case p.draft > drafts.last:
		return "not in draft " + p.draft.String()
	case p.hasRef[n.place]:
		return "draft " + p.draft.String() + " ignores keywords next to $ref"
	case keyword == "format" && n.format == "":
		return "no check for this format: use a pattern"
	default:
		return p.missingPartner(n, keyword)
	}
}

// missingPartner returns a reason if a keyword has no effect without another one that is missing.
func (p *parser) missingPartner(n *node, keyword string) string {
	switch keyword {
	case "then", "else":
		if n.condition == none {
			return "there is no if"
		}
	case "minContains", "maxContains":
		if n.contains == none {
			return "there is no contains"
		}
	case "additionalItems":
		items, ok := p.tree.Member(n.place, "items")
		if !ok || p.tree.Nodes[items].Kind != jsonvalue.Array {
			return "items is not an array"
		}
	}
	return ""
}
