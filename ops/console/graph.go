package console

import (
	"fmt"
	"slices"

	"github.com/countersign/countersign"
)

// Beside the timeline, each record has a line from its first entry to its last one, which branches off the line of its cause.
// Each row draws its own part, because only the browser knows how high a row is.
const (
	maxLanes   = 5 // further records share the last one
	numColours = 6 // the classes c1 to c6 in the style sheet
	laneWidth  = 16
	nodeY      = 22
)

// A graph is the part of the drawing that belongs to one row.
type graph struct {
	Lines  []graphLine
	Branch string // a path from the cause's lane to the node
	X      int    // of the node
	Colour int    // of the node and the branch
}

type graphLine struct {
	X, Colour int
	From, To  string
}

// A thread is the line of one record. Position 2n is the upper edge of row n, and 2n+1 is its node.
type thread struct {
	from, to     int
	lane, colour int
}

func (t *thread) x() int { return t.lane*laneWidth + laneWidth/2 + 2 }

// drawGraph sets the graphs of the rows. It returns the colours of the records, and the width in pixels.
func drawGraph(rows []timelineRow, causes map[countersign.Subject]countersign.Subject) (map[countersign.Subject]int, int) {
	bySubject := map[countersign.Subject]*thread{}
	var threads []*thread
	reach := func(s countersign.Subject, position int) *thread {
		t := bySubject[s]
		if t == nil {
			t = &thread{from: position, colour: len(threads)%numColours + 1}
			bySubject[s] = t
			threads = append(threads, t)
		}
		t.to = position
		return t
	}
	hasEntries := map[countersign.Subject]bool{}
	for _, row := range rows {
		hasEntries[row.Record.Subject] = row.Entry != nil
	}
	branches := map[int]*thread{} // by row
	for i, row := range rows {
		if row.Entry == nil {
			continue
		}
		if cause := causes[row.Subject]; bySubject[row.Subject] == nil && hasEntries[cause] && cause != row.Subject {
			branches[i] = reach(cause, 2*i)
		}
		reach(row.Subject, 2*i+1)
	}
	lanes := assignLanes(threads)
	for i := range rows {
		g := &rows[i].Graph
		g.Lines = linesOfRow(threads, i)
		if rows[i].Entry == nil {
			continue
		}
		own := bySubject[rows[i].Subject]
		g.X = own.x()
		g.Colour = own.colour
		if cause := branches[i]; cause != nil {
			g.Branch = fmt.Sprintf("M%d 0C%[1]d %d %d %d %[3]d %[5]d", cause.x(), nodeY*3/4, g.X, nodeY/4, nodeY)
		}
	}
	colours := map[countersign.Subject]int{}
	for s, t := range bySubject {
		colours[s] = t.colour
	}
	return colours, lanes*laneWidth + 4
}

// assignLanes gives each thread the first free lane, and returns the number of lanes. The threads are in the order of their beginnings.
func assignLanes(threads []*thread) int {
	var ends []int
	for _, t := range threads {
		t.lane = slices.IndexFunc(ends, func(end int) bool { return end < t.from-1 })
		if t.lane < 0 && len(ends) < maxLanes {
			ends = append(ends, 0)
		}
		if t.lane < 0 {
			t.lane = len(ends) - 1
		}
		ends[t.lane] = max(ends[t.lane], t.to)
	}
	return len(ends)
}

func linesOfRow(threads []*thread, row int) []graphLine {
	var lines []graphLine
	var isFull [maxLanes]bool
	for _, t := range threads {
		from := max(t.from, 2*row)
		to := min(t.to, 2*row+2)
		if from >= to || isFull[t.lane] {
			continue
		}
		isFull[t.lane] = to-from == 2
		heights := [...]string{"0", fmt.Sprint(nodeY), "100%"}
		lines = append(lines, graphLine{X: t.x(), Colour: t.colour, From: heights[from-2*row], To: heights[to-2*row]})
	}
	return lines
}
