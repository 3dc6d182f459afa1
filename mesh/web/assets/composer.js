// The box in which a chat's message is typed. Its text belongs to the browser alone: a server that
// cleared the box would do so a round trip late, and erase what was typed meanwhile.
//
// Messages are numbered, and `heard` is the last number that the server has received. A later
// message may have been lost with the connection, so the server is asked to give it back.
export default {
  props: { ready: Boolean, heard: Number },
  emits: ["say", "recall"],
  data: () => ({ text: "", count: 0, unheard: [] }),
  template: `
    <q-input v-model="text" label="Message" outlined autogrow autofocus
      @keydown.enter="entered" />`,
  watch: {
    heard(last) {
      this.unheard = this.unheard.filter(([number]) => number > last);
    },
  },
  mounted() {
    addEventListener("reconnected", () => this.unheard.length && this.$emit("recall", this.unheard));
    addEventListener("forgotten", () => {
      for (const [, said] of this.unheard.splice(0).reverse()) this.restore(said);
    });
  },
  methods: {
    entered(event) {
      if (!event.shiftKey && !event.isComposing) {
        event.preventDefault();
        this.send();
      }
    },
    send() {
      if (this.ready && window.socket.connected && this.text.trim()) {
        this.unheard.push([++this.count, this.text]);
        this.$emit("say", this.count, this.text);
        this.text = "";
      }
    },
    // Takes what could not be sent.
    restore(said) {
      this.text = this.text ? `${said}\n${this.text}` : said;
    },
  },
};
