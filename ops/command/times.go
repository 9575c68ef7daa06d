package command

import (
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign/internal/operating/timetext"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
)

const day = age(24 * time.Hour)

// An age is a flag with a duration. A date stands for its age when the command starts.
type age time.Duration

// String implements [flag.Value].
func (a *age) String() string {
	switch {
	case *a == 0:
		return "0"
	case *a%day == 0:
		return fmt.Sprintf("%dd", *a/day)
	}
	return time.Duration(*a).String()
}

// Set implements [flag.Value].
func (a *age) Set(text string) error {
	d, err := timetext.ParseDuration(text)
	if date, dateErr := timetext.ParseDate(text); dateErr == nil {
		d = time.Since(date)
		err = nil
		if d <= 0 {
			return errors.New("it is in the future")
		}
	}
	*a = age(d)
	return err
}

// A moment is a flag with a date, or with the time that has passed since. It is zero for 0.
type moment struct {
	date time.Time
	age  age
}

// String implements [flag.Value].
func (m *moment) String() string {
	if m.date.IsZero() {
		return m.age.String()
	}
	return m.date.Format(time.RFC3339Nano)
}

// Set implements [flag.Value].
func (m *moment) Set(text string) error {
	*m = moment{}
	if date, err := timetext.ParseDate(text); err == nil {
		m.date = date
		return nil
	}
	return m.age.Set(text)
}

func (m *moment) time() time.Time { return m.timeAt(time.Now()) }

func (m *moment) timeAt(now time.Time) time.Time {
	if m.age == 0 {
		return m.date
	}
	return now.Add(-time.Duration(m.age))
}

// agoOf returns how long ago something was.
func agoOf(t time.Time) string { return ageAt(time.Now(), t) }

func ageAt(now, t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return shortDuration(now.Sub(t))
}

// dueOf says when an item is or was due, or when its lease ends. It is empty if the item has no such time.
func dueOf(i ops.Item) string {
	isClaimed := i.State == string(occurrence.InProgress)
	left := time.Until(i.Due)
	switch {
	case i.Due.IsZero():
		return ""
	case isClaimed && left > 0:
		return "lease ends in " + shortDuration(left)
	case isClaimed:
		return "lease ended " + agoOf(i.Due) + " ago"
	case left > 0:
		return "due in " + shortDuration(left)
	}
	return "due " + agoOf(i.Due) + " ago"
}

func shortDuration(d time.Duration) string {
	switch d = max(d, 0); {
	case d < time.Minute:
		return fmt.Sprintf("%ds", int(d.Seconds()))
	case d < time.Hour:
		return fmt.Sprintf("%dm", int(d.Minutes()))
	case d < 2*time.Duration(day):
		return fmt.Sprintf("%dh%dm", int(d.Hours()), int(d.Minutes())%60)
	}
	return fmt.Sprintf("%dd", int(d.Hours())/24)
}
