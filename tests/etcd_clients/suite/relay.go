package outside

import (
	"context"
	"fmt"
	"reflect"
	"sort"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc"
)

// A relay translates between the server's revisions, which have gaps, and etcd's, which have none.
// The revision of the empty store is etcd's revision 1, and etcd's revision n+1 is the n-th revision that changed a key.
type relay struct {
	mu        sync.Mutex
	revisions []int64 // The server's revisions, indexed by etcd's.
}

// Relay returns interceptors that translate every revision in requests and replies, and change nothing else. The server must be empty.
func Relay(t T, url string) []grpc.DialOption {
	conn, err := grpc.Dial(strings.TrimPrefix(url, "http://"), grpc.WithInsecure())
	if err != nil {
		t.Fatalf("%v", err)
	}
	t.Cleanup(func() { conn.Close() })
	empty, err := pb.NewKVClient(conn).Range(context.Background(), &pb.RangeRequest{Key: []byte{0}})
	if err != nil {
		t.Fatalf("%v", err)
	}
	watch, err := pb.NewWatchClient(conn).Watch(context.Background())
	if err == nil {
		all := &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: 1}
		err = watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: all}})
	}
	if err != nil {
		t.Fatalf("%v", err)
	}
	r := &relay{revisions: []int64{0, empty.Header.Revision}}
	go r.learn(watch)
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(r.unary), grpc.WithChainStreamInterceptor(r.stream)}
}

func (r *relay) learn(watch pb.Watch_WatchClient) {
	for reply, err := watch.Recv(); err == nil; reply, err = watch.Recv() {
		r.mu.Lock()
		for _, event := range reply.Events {
			if event.Kv.ModRevision != r.revisions[len(r.revisions)-1] {
				r.revisions = append(r.revisions, event.Kv.ModRevision)
			}
		}
		r.mu.Unlock()
	}
}

func (r *relay) known() []int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.revisions
}

// toServer assumes that future revisions have no gaps. A watch that starts two or more revisions ahead may therefore start too early.
func (r *relay) toServer(revision int64) int64 {
	known := r.known()
	if last := int64(len(known) - 1); revision > last {
		return known[last] + revision - last
	}
	return known[revision]
}

// toEtcd waits until the watch has reached the revision. A revision in a gap has the state of the change before it, and maps to that.
func (r *relay) toEtcd(revision int64) int64 {
	for deadline := time.Now().Add(5 * time.Second); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		if known := r.known(); revision <= known[len(known)-1] {
			return int64(sort.Search(len(known), func(i int) bool { return known[i] > revision }) - 1)
		}
	}
	panic(fmt.Sprintf("the server reported revision %d, but no key changed at or after it", revision))
}

// translate applies the mapping to each field whose name ends in "Revision". Values up to 1 mean the same on both sides.
func translate(v reflect.Value, mapping func(int64) int64) {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		translate(v.Elem(), mapping)
	case reflect.Slice:
		for i := 0; i < v.Len() && v.Type().Elem().Kind() == reflect.Pointer; i++ {
			translate(v.Index(i), mapping)
		}
	case reflect.Struct:
		for i := 0; i < v.NumField(); i++ {
			if field := v.Field(i); !strings.HasSuffix(v.Type().Field(i).Name, "Revision") {
				translate(field, mapping)
			} else if field.Int() > 1 {
				field.SetInt(mapping(field.Int()))
			}
		}
	}
}

type message interface {
	Marshal() ([]byte, error)
	Unmarshal([]byte) error
}

// request translates a copy, because the caller may send the same request again.
func (r *relay) request(original any) any {
	clone := reflect.New(reflect.TypeOf(original).Elem())
	data, err := original.(message).Marshal()
	if err == nil {
		err = clone.Interface().(message).Unmarshal(data)
	}
	if err != nil {
		panic(err)
	}
	translate(clone, r.toServer)
	return clone.Interface()
}

func (r *relay) reply(reply any, err error) error {
	if err == nil {
		translate(reflect.ValueOf(reply), r.toEtcd)
	}
	return err
}

func (r *relay) unary(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, call grpc.UnaryInvoker, options ...grpc.CallOption) error {
	return r.reply(reply, call(ctx, method, r.request(request), reply, conn, options...))
}

func (r *relay) stream(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, conn, method, options...)
	return relayedStream{stream, r}, err
}

type relayedStream struct {
	grpc.ClientStream
	*relay
}

func (s relayedStream) SendMsg(m any) error { return s.ClientStream.SendMsg(s.request(m)) }
func (s relayedStream) RecvMsg(m any) error { return s.reply(m, s.ClientStream.RecvMsg(m)) }
