import java.io.ByteArrayOutputStream;
import java.util.HexFormat;
import java.util.Scanner;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.io.EncoderFactory;

/** Reads lines of a schema, a tab and a value in hexadecimal, and writes each value again, in blocks that give their size. */
public class Values {
  public static void main(String[] arguments) throws Exception {
    Scanner lines = new Scanner(System.in, "UTF-8");
    while (lines.hasNextLine()) {
      String[] parts = lines.nextLine().split("\t", -1);
      Schema schema = new Schema.Parser().parse(parts[0]);
      var decoder = DecoderFactory.get().binaryDecoder(HexFormat.of().parseHex(parts[1]), null);
      Object value = new GenericDatumReader<>(schema).read(null, decoder);
      if (!decoder.isEnd()) {
        throw new IllegalStateException("bytes are left of " + parts[1]);
      }
      var out = new ByteArrayOutputStream();
      var encoder = EncoderFactory.get().blockingBinaryEncoder(out, null);
      new GenericDatumWriter<>(schema).write(value, encoder);
      encoder.flush();
      System.out.println(HexFormat.of().formatHex(out.toByteArray()));
    }
  }
}
