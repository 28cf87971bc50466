//! Tests the meta commands on a real tablet against replies recorded from memcached 1.6.18.

use crate::tests::check;

#[test]
fn every_reply_matches_memcached() {
    for (sent, want) in SEEN {
        check(sent, want);
    }
}

#[test]
fn deliberate_differences_from_memcached() {
    // In memcached, a counter keeps its access state only if the new number fits in place.
    check(
        b"ms a 1\r\n9\r\nmg a\r\nma a\r\nmg a h\r\nma b N0\r\nma b\r\nmg b h\r\n",
        b"HD\r\nHD\r\nHD\r\nHD h1\r\nHD\r\nHD\r\nHD h0\r\n",
    );
    // If `t` or `R` precedes `T` or `N`, memcached uses the old time to live for them.
    check(
        b"ms a 2 T100\r\nhi\r\nmg a T200 t\r\nmg a t T300\r\nmg a T0 t\r\n",
        b"HD\r\nHD t200\r\nHD t300\r\nHD t-1\r\n",
    );
    check(b"mg a t N30\r\nms a 2 T100\r\nhi\r\nmg a R30 T10\r\n", b"HD t30 W\r\nHD\r\nHD W\r\n");
    // memcached ignores the `T` of an increment whose result has more digits.
    check(b"ms a 1\r\n9\r\nma a T100 t v\r\nmg a t\r\n", b"HD\r\nVA 2 t100\r\n10\r\nHD t100\r\n");
    // memcached remembers that a key was sent as base64.
    check(b"ms YWJj 2 b\r\nhi\r\nmg abc k v\r\n", b"HD\r\nVA 2 kabc\r\nhi\r\n");
    // memcached also reports `cls` and includes its header in the size. Its `exp` has the wrong sign.
    check(
        b"ms a 2 T100\r\nhi\r\nme a\r\nms YWJj 2 b\r\nhi\r\nme YWJj b\r\nme\r\nme a b\r\n",
        b"HD\r\nME a exp=100 la=0 cas=1 fetch=no size=2\r\nHD\r\nME YWJj exp=-1 la=0 cas=2 fetch=no size=2\r\n\
          CLIENT_ERROR bad command line format\r\nCLIENT_ERROR bad command line format\r\n",
    );
    check(b"ms a 2 F4294967296\r\nhi\r\n", b"CLIENT_ERROR bad command line format\r\n");
}

#[test]
fn the_data_block_of_a_refused_ms_is_never_executed() {
    let bad = "CLIENT_ERROR bad command line format\r\n";
    for line in ["ms a S9", "ms a x", "ms a -1", "ms a b 9"] {
        check(format!("{line}\r\nflush_all\r\n").as_bytes(), format!("{bad}<closed>").as_bytes());
    }
    let long = "k".repeat(251);
    check(format!("ms {long} 9\r\nflush_all\r\nmn\r\n").as_bytes(), format!("{bad}MN\r\n").as_bytes());
    check(b"ms a 9 Z\r\nflush_all\r\nmn\r\n", b"CLIENT_ERROR invalid flag\r\nMN\r\n");
}

/// Requests and their replies, each recorded from a fresh memcached 1.6.18.
const SEEN: &[(&[u8], &[u8])] = &[
    (b"mg a\r\n", b"EN\r\n"),
    (b"mg a v\r\n", b"EN\r\n"),
    (b"mg a v q k O123\r\nmn\r\n", b"MN\r\n"),
    (b"mg a O123 k\r\nmn\r\n", b"EN O123 ka\r\nMN\r\n"),
    (b"set a 5 0 2\r\nhi\r\nmg a\r\nmg a v\r\nmg a s v f c t k O12\r\nmg a q\r\nmn\r\n", b"STORED\r\nHD\r\nVA 2\r\nhi\r\nVA 2 s2 f5 c1 t-1 ka O12\r\nhi\r\nHD\r\nMN\r\n"),
    (b"set a 5 0 2\r\nhi\r\nmg a v v\r\nmg a Z\r\nmg a z\r\nmg a v1\r\nmg a P1 L2 v\r\nmg a noreply\r\n", b"STORED\r\nCLIENT_ERROR duplicate flag\r\nCLIENT_ERROR invalid flag\r\nCLIENT_ERROR invalid flag\r\nVA 2\r\nhi\r\nVA 2\r\nhi\r\nCLIENT_ERROR invalid flag\r\n"),
    (b"mg\r\n", b"ERROR\r\n"),
    (b"mg \r\n", b"ERROR\r\n"),
    (b"mg a b\r\n", b"CLIENT_ERROR error decoding key\r\n"),
    (b"ms !!!! 2 b\r\nhi\r\nmn\r\n", b"CLIENT_ERROR error decoding key\r\nMN\r\n"),
    (b"ms YWJ 2 b\r\nhi\r\nmn\r\n", b"CLIENT_ERROR error decoding key\r\nMN\r\n"),
    (b"ms a 2\r\nhi\r\nmg a v c f t\r\n", b"HD\r\nVA 2 c1 f0 t-1\r\nhi\r\n"),
    (b"ms a 2 T100 F5 c k O9 I\r\nhi\r\nmg a v f t\r\n", b"HD c1 ka O9\r\nVA 2 f5 t100\r\nhi\r\n"),
    (b"ms a\r\n", b"CLIENT_ERROR bad command line format\r\n"),
    (b"ms a 2 q\r\nhi\r\nms a 2 q ME\r\nhi\r\nmn\r\n", b"NS\r\nMN\r\n"),
    (b"ms a 2 ME\r\nhi\r\nms a 2 ME k O1 c\r\nhi\r\nms b 2 MR\r\nhi\r\nms b 2 MA\r\nhi\r\nms a 2 MA\r\nXY\r\nms a 2 MP\r\nPQ\r\nmg a v\r\n", b"HD\r\nNS ka O1 c0\r\nNS\r\nNS\r\nHD\r\nHD\r\nVA 6\r\nPQhiXY\r\n"),
    (b"ms a 2 C1\r\nhi\r\nms a 2\r\nhi\r\nms a 2 C99 c k\r\nhi\r\nms a 2 C1 c\r\nho\r\nms a 2 C1 MA\r\nhi\r\nms a 2 C2 MA c\r\nhi\r\nms a 2 C99 ME\r\nhi\r\nms z 2 C99 ME\r\nhi\r\nms z 2 C99 MA\r\nhi\r\nms y 1 C9 MR\r\nh\r\n", b"NF\r\nHD\r\nEX c0 ka\r\nHD c2\r\nEX\r\nHD c3\r\nNS\r\nHD\r\nEX\r\nNF\r\n"),
    (b"ms a 2 MX\r\nhi\r\nmn\r\n", b"CLIENT_ERROR invalid mode for ms M token\r\nMN\r\n"),
    (b"ms a 2 M\r\nhi\r\nmn\r\n", b"CLIENT_ERROR incorrect length for M token\r\nMN\r\n"),
    (b"ms a 2 MEE\r\nhi\r\nmn\r\n", b"CLIENT_ERROR incorrect length for M token\r\nMN\r\n"),
    (b"ms a 2 Me\r\nhi\r\nmn\r\n", b"CLIENT_ERROR invalid mode for ms M token\r\nMN\r\n"),
    (b"ms a 2 Fx\r\nhi\r\nmn\r\n", b"CLIENT_ERROR bad command line format\r\nMN\r\n"),
    (b"ms a 2 Tx\r\nhi\r\nmn\r\n", b"CLIENT_ERROR bad token in command line format\r\nMN\r\n"),
    (b"ms a 2 Cx\r\nhi\r\nmn\r\n", b"CLIENT_ERROR bad token in command line format\r\nMN\r\n"),
    (b"ms a 2 T-1\r\nhi\r\nmg a v\r\n", b"HD\r\nEN\r\n"),
    (b"ms a 2 Y\r\nhi\r\nmn\r\n", b"CLIENT_ERROR invalid flag\r\nMN\r\n"),
    (b"ms a 2 s S5 v\r\nhi\r\nmn\r\n", b"CLIENT_ERROR invalid flag\r\nMN\r\n"),
    (b"ms a 2 noreply\r\nhi\r\nmn\r\n", b"CLIENT_ERROR invalid flag\r\nMN\r\n"),
    (b"ms a 2\r\nhixx\r\nmn\r\n", b"CLIENT_ERROR bad data chunk\r\nERROR\r\nMN\r\n"),
    (b"md a\r\nms a 2\r\nhi\r\nmd a k O1\r\nmd a q\r\nms a 2\r\nhi\r\nmd a q\r\nmd a q\r\nmn\r\n", b"NF\r\nHD\r\nHD ka O1\r\nNF\r\nHD\r\nNF\r\nMN\r\n"),
    (b"ms a 2\r\nhi\r\nmd a C9 k\r\nmd a C1 O3 q\r\nmn\r\n", b"HD\r\nEX ka\r\nMN\r\n"),
    (b"md\r\nmd a X\r\nmd a Cx\r\nmd a x\r\nmd a T5\r\n", b"ERROR\r\nCLIENT_ERROR invalid or duplicate flag\r\nCLIENT_ERROR invalid or duplicate flag\r\nCLIENT_ERROR invalid or duplicate flag\r\nNF\r\n"),
    (b"ma a\r\nma a N0\r\nma a N0\r\nma a v\r\nma a D5 v\r\nma a MD v\r\nma a M- D100 v\r\n", b"NF\r\nHD\r\nHD\r\nVA 1\r\n2\r\nVA 1\r\n7\r\nVA 1\r\n6\r\nVA 1\r\n0\r\n"),
    (b"ma a N0 J13 v t c k O5\r\nma a v t c k O5\r\nma a T30 t v c\r\nmg a t v\r\n", b"VA 2 t-1 c1 ka O5\r\n13\r\nVA 2 t-1 c2 ka O5\r\n14\r\nVA 2 t30 c3\r\n15\r\nVA 2 t30\r\n15\r\n"),
    (b"ma a N100 J13 t v\r\nma a t v\r\nma a N0 q\r\nma zz q\r\nma zz q k O1\r\nmn\r\n", b"VA 2 t100\r\n13\r\nVA 2 t100\r\n14\r\nNF\r\nNF kzz O1\r\nMN\r\n"),
    (b"ms a 2\r\nhi\r\nma a\r\nma a v k q\r\n", b"HD\r\nCLIENT_ERROR cannot increment or decrement non-numeric value\r\nCLIENT_ERROR cannot increment or decrement non-numeric value\r\n"),
    (b"ms a 1\r\n5\r\nma a C9 v\r\nma a C9 k O2\r\nma a C1 v c\r\n", b"HD\r\nEX\r\nEX ka O2\r\nVA 1 c2\r\n6\r\n"),
    (b"ma a Dx\r\nma a Jx\r\nma a Nx\r\nma a MX\r\nma a MI\r\nma a M+\r\nma a MII\r\nma a D-1\r\nma a Z\r\nma\r\n", b"CLIENT_ERROR invalid or duplicate flag\r\nCLIENT_ERROR invalid or duplicate flag\r\nCLIENT_ERROR invalid or duplicate flag\r\nCLIENT_ERROR invalid mode for ma M token\r\nNF\r\nNF\r\nCLIENT_ERROR invalid or duplicate flag\r\nCLIENT_ERROR invalid or duplicate flag\r\nCLIENT_ERROR invalid or duplicate flag\r\nERROR\r\n"),
    (b"ma a N0 J18446744073709551615\r\nma a v\r\nma a MD v\r\n", b"HD\r\nVA 1\r\n0\r\nVA 1\r\n0\r\n"),
    (b"mg kkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkk v\r\nmn\r\n", b"CLIENT_ERROR bad command line format\r\nMN\r\n"),
    (b"mg a Oaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa v\r\nmn\r\n", b"CLIENT_ERROR opaque token too long\r\nMN\r\n"),
    (b"set a 5 0 2\r\nhi\r\nmg a Oaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa v\r\nmg a O v\r\nmg a k b v\r\n", b"STORED\r\nCLIENT_ERROR opaque token too long\r\nVA 2 O\r\nhi\r\nCLIENT_ERROR error decoding key\r\n"),
    (b"mg a k k k O1 O2\r\nset a 5 0 2\r\nhi\r\nmg a k k k\r\nmg a s q v k O1\r\n", b"CLIENT_ERROR duplicate flag\r\nSTORED\r\nCLIENT_ERROR duplicate flag\r\nVA 2 s2 ka O1\r\nhi\r\n"),
    (b"ms a 2 q\r\nhi\r\nmg a q v\r\nmg a q\r\nmg b q v\r\nmn\r\n", b"VA 2\r\nhi\r\nHD\r\nMN\r\n"),
    (b"ms a 0\r\n\r\nmg a v\r\n", b"HD\r\nVA 0\r\n\r\n"),
    (b"mn a b\r\nmnn\r\nmx a\r\nm\r\n", b"MN\r\nERROR\r\nERROR\r\nERROR\r\n"),
    (b"ms a 2  T0  F3 \r\nhi\r\nmg  a  f  v \r\n", b"HD\r\nVA 2 f3\r\nhi\r\n"),
    (b"ms a 2 F-1\r\nhi\r\nmn\r\n", b"CLIENT_ERROR bad command line format\r\nMN\r\n"),
    (b"mg a T\r\nmg a Tx\r\nset a 0 0 1\r\n1\r\nmg a T v\r\n", b"CLIENT_ERROR bad token in command line format\r\nCLIENT_ERROR bad token in command line format\r\nSTORED\r\nCLIENT_ERROR bad token in command line format\r\n"),
    (b"ma a N0 J5\r\nma a Mi v\r\nma a Md v\r\nma a v q\r\nma a q\r\nma a Me v\r\nmn\r\n", b"HD\r\nCLIENT_ERROR invalid mode for ma M token\r\nCLIENT_ERROR invalid mode for ma M token\r\nCLIENT_ERROR invalid mode for ma M token\r\nMN\r\n"),
    (b"ms a 2 I O5 k\r\nhi\r\nms a 2 O5 q\r\nhi\r\nmd a b\r\nmd YWJj b k O3\r\nma YWJj b k N0\r\nma YWJj b k v\r\n", b"HD O5 ka\r\nCLIENT_ERROR invalid or duplicate flag\r\nNF kYWJj b O3\r\nHD kYWJj b\r\nVA 1 kYWJj b\r\n1\r\n"),
    (b"ms YWJj 2 b k c\r\nhi\r\nmg YWJj k b v\r\nmg YWJj b s k f v\r\n", b"HD kYWJj b c1\r\nVA 2 kYWJj b\r\nhi\r\nVA 2 s2 kYWJj b f0\r\nhi\r\n"),
    (b"ms a 2 t s f v h l u\r\nhi\r\nmd a t s f c v h u\r\n", b"HD\r\nHD\r\n"),
    (b"mg a C5 M3 I D1 J1 F1\r\nms a 1 D1 J1 N5 R5\r\n5\r\nma a F1 R3 I s f h l u v\r\n", b"EN\r\nHD\r\nVA 1\r\n6\r\n"),
    (b"mg a M\r\nmg a D\r\nmg a Dx\r\nmg a Nx\r\nmg a Cx\r\nmg a Fx\r\nmg a Jx\r\nmg a N\r\nmg a R\r\nmg a k1\r\nmg a vv\r\n", b"CLIENT_ERROR incorrect length for M token\r\nCLIENT_ERROR invalid numeric delta value\r\nCLIENT_ERROR invalid numeric delta value\r\nCLIENT_ERROR bad token in command line format\r\nCLIENT_ERROR bad token in command line format\r\nCLIENT_ERROR bad command line format\r\nCLIENT_ERROR invalid numeric initial value\r\nCLIENT_ERROR bad token in command line format\r\nCLIENT_ERROR bad token in command line format\r\nEN ka\r\nEN\r\n"),
    (b"ms\r\nmn\r\n", b"ERROR\r\nMN\r\n"),
    (b"md a Oaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\r\nmn\r\n", b"CLIENT_ERROR opaque token too long\r\nMN\r\n"),
    (b"mg a Oaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\r\nmn\r\n", b"EN Oaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\r\nMN\r\n"),
    (b"mg a Oaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\r\nmn\r\n", b"CLIENT_ERROR opaque token too long\r\nMN\r\n"),
    (b"ms a 2 Oaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\r\nhi\r\nmn\r\n", b"CLIENT_ERROR opaque token too long\r\nMN\r\n"),
    (b"ms a 1 q\r\n5\r\nma a q v\r\nma a q D3 t\r\nma a MD D3 v t k\r\nmg a v k q O77 s c f\r\n", b"VA 1 t-1 ka\r\n6\r\nVA 1 ka O77 s1 c4 f0\r\n6\r\n"),
    (b"ms a 1 T500 F9\r\n5\r\nma a v t\r\nma a T0 v t\r\nmg a f t v s\r\n", b"HD\r\nVA 1 t500\r\n6\r\nVA 1 t-1\r\n7\r\nVA 1 f9 t-1 s1\r\n7\r\n"),
    (b"ms a 1 c\r\n1\r\nms a 1 c MA\r\n2\r\nms a 1 C2 c\r\n3\r\nms a 1 C2 c\r\n3\r\nmd a C3 q\r\nmg a\r\n", b"HD c1\r\nHD c2\r\nHD c3\r\nEX c0\r\nEN\r\n"),
    (b"gets a\r\nms a 1 F4\r\n1\r\ngets a\r\nincr a 5\r\nmg a c v f\r\ntouch a 300\r\nmg a t c\r\ngat 100 a\r\nmg a t\r\n", b"END\r\nHD\r\nVALUE a 4 1 1\r\n1\r\nEND\r\n6\r\nVA 1 c2 f4\r\n6\r\nTOUCHED\r\nHD t300 c2\r\nVALUE a 4 1\r\n6\r\nEND\r\nHD t100\r\n"),
    (b"mg a v c f s N30\r\nmg a v N30 t\r\nmg a q k\r\nget a\r\nms a 2 c\r\nhi\r\nmg a v N30\r\n", b"VA 0 c1 f0 s0 W\r\n\r\nVA 0 t30 Z\r\n\r\nHD ka Z\r\nVALUE a 0 0\r\n\r\nEND\r\nHD c2\r\nVA 2\r\nhi\r\n"),
    (b"mg a T100 N30 t\r\nmg a T100 N0 t\r\nmd a\r\nmg a N30 T100\r\nmg a t R30\r\nmg a t R200\r\n", b"HD t30 W\r\nHD t100 Z\r\nHD\r\nHD W\r\nHD t100 Z\r\nHD t100 Z\r\n"),
    (b"mg a N30 q k O1\r\nmg a N30 q k O1\r\nmg b q N30 v\r\nmg b\r\nmg c q\r\nmn\r\n", b"HD ka O1 W\r\nHD ka O1 Z\r\nVA 0 W\r\n\r\nHD Z\r\nMN\r\n"),
    (b"ms a 2 T100\r\nhi\r\nmg a v R30\r\nmg a v R200 t\r\nmg a v R200 t\r\nmg a v\r\nms a 2 T100\r\nho\r\nmg a R200\r\n", b"HD\r\nVA 2\r\nhi\r\nVA 2 t100 W\r\nhi\r\nVA 2 t100 Z\r\nhi\r\nVA 2 Z\r\nhi\r\nHD\r\nHD W\r\n"),
    (b"ms a 2\r\nhi\r\nmg a R30\r\nmg a R0\r\nmg a R-1\r\nmg a R\r\nmg a R10 R10\r\n", b"HD\r\nHD\r\nHD\r\nHD\r\nCLIENT_ERROR bad token in command line format\r\nCLIENT_ERROR duplicate flag\r\n"),
    (b"ms a 2 c T100\r\nhi\r\nmd a I\r\nmg a v c t\r\nmg a k c O5 t\r\nget a\r\nmd a I T30 q\r\nmg a c t v\r\nmd a I C1 k\r\nmd a I C3 k\r\nmg a c\r\n", b"HD c1\r\nHD\r\nVA 2 c2 t100 X W\r\nhi\r\nHD ka c2 O5 t100 Z X\r\nVALUE a 0 2\r\nhi\r\nEND\r\nVA 2 c3 t30 X W\r\nhi\r\nEX ka\r\nHD ka\r\nHD c4 X W\r\n"),
    (b"ms a 2 T100\r\nhi\r\nmd a I T0\r\nmg a t\r\nmd a I T-1\r\nmg a\r\nmd a I\r\nmd a I q k\r\nmn\r\n", b"HD\r\nHD\r\nHD t-1 X W\r\nHD\r\nEN\r\nNF\r\nNF ka\r\nMN\r\n"),
    (b"ms a 2 T50\r\nhi\r\nms a 2 T60\r\nhi\r\nms a 2 C1 I c T70 F5\r\nho\r\nmg a v c f t\r\nms a 2 C1 I\r\nhu\r\nmg a v c\r\nms a 2 C4 c\r\nok\r\nmg a v\r\n", b"HD\r\nHD\r\nHD c3\r\nVA 2 c3 f5 t60 X W\r\nho\r\nHD\r\nVA 2 c4 Z X\r\nhu\r\nHD c5\r\nVA 2\r\nok\r\n"),
    (b"ms a 2\r\nhi\r\nms a 2 C2 I\r\nho\r\nms a 2 C0 I c\r\nho\r\nms b 2 C1 I\r\nho\r\nms a 2 C1 I ME\r\nho\r\nms a 2 C1 I MA\r\nho\r\nms a 2 C1 MR I\r\nhu\r\nmg a v\r\n", b"HD\r\nEX\r\nEX c0\r\nNF\r\nNS\r\nHD\r\nHD\r\nVA 2 X W\r\nhu\r\n"),
    (b"ms a 2\r\nhi\r\nmd a I\r\nms a 2 I\r\nho\r\nmg a v\r\nmd a I\r\nappend a 0 0 1\r\nx\r\nmg a v c\r\nmd a I\r\nset a 0 0 1\r\ny\r\nmg a v\r\n", b"HD\r\nHD\r\nHD\r\nVA 2\r\nho\r\nHD\r\nSTORED\r\nVA 3 c5\r\nhox\r\nHD\r\nSTORED\r\nVA 1\r\ny\r\n"),
    (b"ms a 2\r\nhi\r\nmd a I\r\ntouch a 100\r\nmg a t\r\ngat 50 a\r\nmg a t v\r\nreplace a 0 0 1\r\nz\r\nmg a\r\n", b"HD\r\nHD\r\nTOUCHED\r\nHD t100 X W\r\nVALUE a 0 2\r\nhi\r\nEND\r\nVA 2 t50 Z X\r\nhi\r\nSTORED\r\nHD\r\n"),
    (b"ms a 1\r\n9\r\nmd a I\r\nma a v\r\nmg a v\r\n", b"HD\r\nHD\r\nVA 2\r\n10\r\nVA 2\r\n10\r\n"),
    (b"mg a N30\r\nma a\r\nms a 1 MA\r\n5\r\nma a v\r\nmg a v t\r\n", b"HD W\r\nCLIENT_ERROR cannot increment or decrement non-numeric value\r\nHD\r\nVA 1\r\n6\r\nVA 1 t30\r\n6\r\n"),
    (b"ms a 2\r\nhi\r\nmd a I\r\ndelete a\r\nmg a v N0 c\r\n", b"HD\r\nHD\r\nDELETED\r\nVA 0 c3 W\r\n\r\n"),
    (b"ms a 2\r\nhi\r\nmd a I\r\nmg a T100 v\r\nmg a t\r\n", b"HD\r\nHD\r\nVA 2 X W\r\nhi\r\nHD t100 Z X\r\n"),
    (b"ms a 2\r\n50\r\nmd a I\r\nincr a 1\r\ndecr a 45\r\nmg a v\r\n", b"HD\r\nHD\r\n51\r\n6\r\nVA 2 X W\r\n6 \r\n"),
    (b"ms a 2\r\n50\r\nmd a I\r\nma a MD D45 v\r\nmg a v c\r\n", b"HD\r\nHD\r\nVA 1\r\n5\r\nVA 2 c3 X W\r\n5 \r\n"),
    (b"ms a 2\r\nhi\r\nmd a I Tx\r\nmd a I T\r\nmd a T5000 I C1 k\r\nmd zz I k O1\r\nmd a I I\r\nmg a t\r\n", b"HD\r\nCLIENT_ERROR invalid or duplicate flag\r\nCLIENT_ERROR invalid or duplicate flag\r\nHD ka\r\nNF kzz O1\r\nCLIENT_ERROR invalid or duplicate flag\r\nHD t5000 X W\r\n"),
    (b"set a 0 0 1\r\n5\r\nmg a h\r\nmg a h\r\nmg a h l t\r\n", b"STORED\r\nHD h0\r\nHD h1\r\nHD h1 l0 t-1\r\n"),
    (b"set a 0 0 1\r\n5\r\nget a\r\nmg a h\r\nset a 0 0 1\r\n5\r\nmg a h u\r\nmg a h u\r\nmg a t\r\nmg a h\r\n", b"STORED\r\nVALUE a 0 1\r\n5\r\nEND\r\nHD h1\r\nSTORED\r\nHD h0\r\nHD h0\r\nHD t-1\r\nHD h1\r\n"),
    (b"mg b h l\r\nmg b h l v N30\r\nmg b h l v N30\r\nmg b h\r\n", b"EN\r\nVA 0 h0 l0 W\r\n\r\nVA 0 h1 l0 Z\r\n\r\nHD h1 Z\r\n"),
    (b"set a 0 0 1\r\n5\r\ntouch a 0\r\nmg a h\r\ndelete a\r\nset a 0 0 1\r\n5\r\ngat 0 a\r\nmg a h\r\nappend a 0 0 1\r\n5\r\nmg a h\r\n", b"STORED\r\nTOUCHED\r\nHD h1\r\nDELETED\r\nSTORED\r\nVALUE a 0 1\r\n5\r\nEND\r\nHD h1\r\nSTORED\r\nHD h0\r\n"),
    (b"set a 0 0 1\r\n5\r\nmg a T0 h\r\nmg a h\r\nms a 1 h l\r\n5\r\nmg a h1 l2 k O1 v\r\nmg a h h\r\n", b"STORED\r\nHD h0\r\nHD h1\r\nHD\r\nVA 1 h0 l0 ka O1\r\n5\r\nCLIENT_ERROR duplicate flag\r\n"),
    (b"set a 0 0 1\r\n5\r\nincr a 1\r\nmg a h\r\nget a\r\nincr a 1\r\nmg a h\r\nmd a I\r\nmg a h\r\n", b"STORED\r\n6\r\nHD h0\r\nVALUE a 0 1\r\n6\r\nEND\r\n7\r\nHD h1\r\nHD\r\nHD h1 X W\r\n"),
    (b"set a 0 0 1\r\n5\r\nmg zz q h\r\nmg a q h\r\nmd a h l\r\nma a h l\r\n", b"STORED\r\nHD h0\r\nHD\r\nNF\r\n"),
];
