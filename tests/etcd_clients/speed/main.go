// Measures three loads of Kubernetes with etcd's Go client, against three nodes of etcd and of raftkv in turns.
// Usage: speed RAFTKV DIRECTORY FIRST-PORT REPEATS
package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"sort"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.uber.org/zap"
)

var (
	background = context.Background()
	value      = strings.Repeat("v", 2048)
	quiet      = zap.Config{Level: zap.NewAtomicLevelAt(zap.ErrorLevel), Encoding: "json"}
)

type node struct {
	process *exec.Cmd
	address string
	client  *clientv3.Client
}

type cluster []node

// Records one figure of the current system.
type recorder func(name string, figure float64)

func must[T any](result T, err error) T {
	if err != nil {
		panic(err)
	}
	return result
}

func start(program, directory string, firstPort int) (nodes cluster) {
	at := func(id, offset int) string { return fmt.Sprint("127.0.0.1:", firstPort+10*id+offset) }
	var etcdPeers, raftkvPeers []string
	for id := 0; id < 3; id++ {
		etcdPeers = append(etcdPeers, fmt.Sprintf("%d=http://%s", id, at(id, 1)))
		raftkvPeers = append(raftkvPeers, fmt.Sprintf("%d=%s/%s", id, at(id, 0), at(id, 1)))
	}
	for id := 0; id < 3; id++ {
		data, peer, address := fmt.Sprint(directory, "/", id), "http://"+at(id, 1), at(id, 5)
		flags := []string{"serve", "--id", fmt.Sprint(id), "--data", data, "--peers", strings.Join(raftkvPeers, ","), "--listen-etcd", address}
		if program == "etcd" {
			flags = []string{"--name", fmt.Sprint(id), "--data-dir", data, "--initial-cluster", strings.Join(etcdPeers, ","),
				"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
				"--listen-client-urls", "http://" + address, "--advertise-client-urls", "http://" + address}
		}
		process := exec.Command(program, flags...)
		must(0, process.Start())
		nodes = append(nodes, node{process, address, must(clientv3.New(clientv3.Config{Endpoints: []string{address}, LogConfig: &quiet}))})
	}
	return nodes
}

func (nodes cluster) stop() {
	for _, node := range nodes {
		node.client.Close()
		node.process.Process.Kill()
		node.process.Wait()
	}
}

func (node node) file(name string) string {
	return fmt.Sprint("/proc/", node.process.Process.Pid, "/", name)
}

func (node node) peakMiB() float64 {
	return must(strconv.ParseFloat(string(regexp.MustCompile(`VmHWM:\s*(\d+)`).FindSubmatch(must(os.ReadFile(node.file("status"))))[1]), 64)) / 1024
}

func (nodes cluster) cpuSeconds() (seconds float64) {
	for _, node := range nodes {
		for _, ticks := range strings.Fields(string(must(os.ReadFile(node.file("stat")))))[13:15] {
			seconds += must(strconv.ParseFloat(ticks, 64)) / 100
		}
	}
	return seconds
}

func inParallel(workers int, work func(worker int)) {
	var group sync.WaitGroup
	for worker := 0; worker < workers; worker++ {
		group.Add(1)
		go func(worker int) {
			defer group.Done()
			work(worker)
		}(worker)
	}
	group.Wait()
}

// 64 writers, spread over all nodes, each update one object if its revision is unchanged. One watcher receives all previous values.
func update(nodes cluster, record recorder) {
	watched, cancel := context.WithCancel(background)
	defer cancel()
	events := nodes[0].client.Watch(watched, "update/", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	<-events
	var updates atomic.Int64
	began, cpu := time.Now(), nodes.cpuSeconds()
	go func() {
		inParallel(64, func(worker int) {
			key, revision := fmt.Sprint("update/", worker), int64(0)
			for time.Since(began) < 3*time.Second {
				unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", revision)
				reply := must(nodes[worker%3].client.Txn(background).If(unchanged).Then(clientv3.OpPut(key, value)).Else(clientv3.OpGet(key)).Commit())
				if !reply.Succeeded {
					panic("an update has failed")
				}
				revision = reply.Header.Revision
				updates.Add(1)
			}
		})
		must(nodes[0].client.Put(background, "update/end", ""))
	}()
	seen := int64(-1)
	for reply := range events {
		seen += int64(len(reply.Events))
		if string(reply.Events[len(reply.Events)-1].Kv.Key) == "update/end" {
			break
		}
	}
	if seen != updates.Load() {
		panic("the watch has lost events")
	}
	record("update: us per request", time.Since(began).Seconds()*1e6/float64(seen))
	record("update: server CPU us", (nodes.cpuSeconds()-cpu)*1e6/float64(seen))
}

// Writes the keys from `start` up to `end`.
func fill(nodes cluster, start, end int, value string) {
	const writers, batch = 8, 125
	inParallel(writers, func(worker int) {
		for first := start + worker*batch; first < end; first += writers * batch {
			var puts []clientv3.Op
			for key := first; key < first+batch; key++ {
				puts = append(puts, clientv3.OpPut(fmt.Sprintf("list/%06d", key), value))
			}
			must(nodes[0].client.Txn(background).Then(puts...).Commit())
		}
	})
}

// Lists all keys at one revision, as Kubernetes does, and returns the milliseconds. Each page has the count of the remaining keys.
func (node node) list(keys int, limit int64) float64 {
	began, from, revision, listed := time.Now(), "list/", int64(0), 0
	for hasMore := true; hasMore; {
		page := must(node.client.Get(background, from, clientv3.WithRange("list0"), clientv3.WithLimit(limit), clientv3.WithRev(revision)))
		if page.Count != int64(keys-listed) {
			panic("the count is wrong")
		}
		from, revision, listed, hasMore = string(page.Kvs[len(page.Kvs)-1].Key)+"\x00", page.Header.Revision, listed+len(page.Kvs), page.More
	}
	if listed != keys {
		panic("the list is incomplete")
	}
	return time.Since(began).Seconds() * 1e3
}

// Lists 100,000 keys at one node, in pages of 500 and at once.
func list(nodes cluster, record recorder) {
	const keys = 100_000
	fill(nodes, 0, keys, value)
	for _, limit := range []int64{500, 0} {
		must(0, os.WriteFile(nodes[0].file("clear_refs"), []byte("5"), 0)) // resets the peak
		name, memory, cpu := map[int64]string{500: "list in pages", 0: "list at once"}[limit], nodes[0].peakMiB(), nodes[:1].cpuSeconds()
		record(name+": ms", nodes[0].list(keys, limit))
		record(name+": server CPU ms", (nodes[:1].cpuSeconds()-cpu)*1e3)
		record(name+": extra MiB", nodes[0].peakMiB()-memory)
	}
}

// Shows whether the time to list small keys in pages is linear in their number.
func scale(nodes cluster, _ recorder) {
	for _, keys := range [][2]int{{0, 100_000}, {100_000, 1_000_000}} {
		fill(nodes, keys[0], keys[1], "v")
		var times []float64
		for len(times) < 5 {
			// A write makes each list count the keys of a new revision.
			must(nodes[0].client.Put(background, "other", ""))
			times = append(times, nodes[0].list(keys[1], 500))
		}
		fmt.Printf("raftkv lists %d small keys in pages in %.0f ms\n", keys[1], median(times))
	}
}

func median(figures []float64) float64 {
	sort.Float64s(figures)
	return figures[len(figures)/2]
}

// Kills the leader, and measures the time until a write at another node succeeds. Each attempt waits for 50 ms.
func failOver(nodes cluster, record recorder) {
	for id, node := range nodes {
		if status := must(node.client.Status(background, node.address)); status.Leader == status.Header.MemberId {
			node.process.Process.Kill()
			began := time.Now()
			for isWritten := false; !isWritten && time.Since(began) < time.Minute; {
				attempt, cancel := context.WithTimeout(background, 50*time.Millisecond)
				_, err := nodes[(id+1)%3].client.Put(attempt, "after", "")
				cancel()
				isWritten = err == nil
			}
			record("kill -9: ms without writes", time.Since(began).Seconds()*1e3)
			return
		}
	}
	panic("no node leads")
}

func run(program string, record recorder, loads ...func(cluster, recorder)) {
	directory := must(os.MkdirTemp(os.Args[2], "speed"))
	defer os.RemoveAll(directory)
	nodes := start(program, directory, must(strconv.Atoi(os.Args[3])))
	defer nodes.stop()
	starting, cancel := context.WithTimeout(background, time.Minute)
	defer cancel()
	for _, node := range nodes {
		must(node.client.Get(starting, "ready"))
	}
	for _, load := range loads {
		load(nodes, record)
	}
}

func main() {
	var names []string
	figures := map[string]*[2][]float64{}
	for repeat := 0; repeat < must(strconv.Atoi(os.Args[4])); repeat++ {
		for system, program := range []string{os.Args[1], "etcd"} {
			record := func(name string, figure float64) {
				if figures[name] == nil {
					names, figures[name] = append(names, name), new([2][]float64)
				}
				figures[name][system] = append(figures[name][system], figure)
			}
			run(program, record, update, failOver)
			run(program, record, list)
		}
	}
	fmt.Printf("%-30s %10s %10s %14s\n", "median", "raftkv", "etcd", "etcd / raftkv")
	for _, name := range names {
		var medians [2]float64
		for system, all := range figures[name] {
			medians[system] = median(all)
		}
		fmt.Printf("%-30s %10.1f %10.1f %14.1f\n", name, medians[0], medians[1], medians[1]/medians[0])
	}
	run(os.Args[1], nil, scale)
}
