// Command replay runs the script on its standard input, one step per line, and prints the result of each command. Its
// optional argument is a snapshot to start from. TestEveryReleaseDecidesLikeThisVersion builds it with a released
// package fsm, and defines the steps.
package main

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"fmt"
	"os"

	"github.com/ushercluster/usher/fsm"
)

func main() {
	in, out := bufio.NewScanner(os.Stdin), bufio.NewWriter(os.Stdout)
	defer out.Flush()
	in.Buffer(nil, 4*fsm.MaxEntryBytes)
	original := fsm.New(fsm.Options{})
	if len(os.Args) > 1 {
		check(original.Restore(bytes.NewReader(must(os.ReadFile(os.Args[1])))))
	}
	for f := original; in.Scan(); {
		switch in.Text() {
		case "hash":
			fmt.Fprintln(out, f.View().Hash())
		case "fork":
			var snapshot bytes.Buffer
			must(must(original.Snapshot()).WriteTo(&snapshot))
			f = fsm.New(fsm.Options{})
			check(f.Restore(&snapshot))
		case "back":
			f = original
		default:
			for _, r := range must(f.Apply(must(hex.DecodeString(in.Text())))) {
				fmt.Fprintf(out, "%d %s %+q\n", r.Revision, r.Code, r.Message)
			}
		}
	}
	check(in.Err())
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}
